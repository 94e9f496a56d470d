//! Collects settings from flags, the environment and the file, and merges them by precedence.

use std::ffi::{OsStr, OsString};
use std::path::{Path, PathBuf};

use super::redis::{self, BareWord, Directive, Translation};
use super::setting::Attribute;
use super::syntax::Form;
use super::{ConfigError, Setting, TextFile, Values, file, parse_bool};

/// Unparsed settings, to be passed to [`NodeConfig::load`](super::NodeConfig::load).
#[derive(Debug, Default)]
pub struct Sources {
    flags: Vec<Assignment>,
    /// The flags that only Redis has.
    pub(super) directives: Vec<Directive>,
    environment: Vec<Assignment>,
    /// From the `KVD_DEFAULT_*` variables, which every other source overrides.
    defaults: Vec<Assignment>,
    /// Redis's defaults apply even without a redis.conf.
    pub(super) as_redis: bool,
    pub(super) has_redis_syntax: bool,
    pub(super) bare_words: Vec<BareWord>,
    file: Option<PathBuf>,
    /// It is kept, because the file or one of its includes may be a pipe.
    file_layer: Option<FileLayer>,
    warnings: Vec<String>,
}

/// What the configuration file and Redis's own flags give.
#[derive(Debug, Default)]
struct FileLayer {
    assignments: Vec<Assignment>,
    redis: Translation,
}

/// One setting as one source gave it.
#[derive(Debug)]
pub(super) struct Assignment {
    pub(super) setting: &'static Setting,
    pub(super) items: Vec<OsString>,
    /// The prefix of error messages: the variable, or the file and line.
    pub(super) origin: String,
}

/// The result of merging all sources over the defaults.
#[derive(Default)]
pub(super) struct Merged {
    pub(super) values: Values,
    /// The names of the settings that some source gave.
    pub(super) given: Vec<&'static str>,
    /// Those whose value is that of a variable.
    pub(super) from_variables: Vec<&'static str>,
    pub(super) warnings: Vec<String>,
    pub(super) file: Option<PathBuf>,
    /// The rest of Redis's directives, which are not checked yet.
    pub(super) redis: Translation,
    /// Whether Redis's defaults apply.
    pub(super) as_redis: bool,
}

impl Sources {
    /// Sets a value with the precedence of a flag. For a list, each call adds one item.
    ///
    /// # Errors
    ///
    /// There is no such setting. The value is checked when the sources are loaded.
    pub fn set(&mut self, name: &str, value: impl Into<OsString>) -> Result<(), ConfigError> {
        self.set_items(name, vec![value.into()])
    }

    pub(crate) fn set_items(
        &mut self,
        name: &str,
        items: Vec<OsString>,
    ) -> Result<(), ConfigError> {
        let setting =
            Setting::find(name).ok_or_else(|| ConfigError(format!("unknown setting '{name}'")))?;
        match self
            .flags
            .iter_mut()
            .find(|flag| flag.setting.name == setting.name)
        {
            Some(flag) => flag.items.extend(items),
            None => self.flags.push(Assignment {
                setting,
                items,
                origin: String::new(),
            }),
        }
        Ok(())
    }

    /// Names the TOML file or redis.conf to read.
    pub fn set_file(&mut self, path: impl Into<PathBuf>) {
        self.file = Some(path.into());
    }

    /// Takes the `KVD_*` variables from `variables`, usually [`std::env::vars_os`].
    pub fn read_environment(&mut self, variables: impl IntoIterator<Item = (OsString, OsString)>) {
        for (variable, value) in variables {
            let variable = variable.to_string_lossy();
            let upper = variable.to_ascii_uppercase();
            let Some(name) = upper.strip_prefix("KVD_") else {
                continue;
            };
            let is_no_setting = matches!(&*variable, "KVD_PLUGIN_PATH" | "KVD_HAND_OVER_TO");
            if is_no_setting || is_service_link(&variable, &value) {
                continue;
            }
            if variable == "KVD_CONFIG" {
                if !value.is_empty() {
                    self.file.get_or_insert(value.into());
                }
                continue;
            }
            let plain = variable.replacen("KVD_DEFAULT_", "KVD_", 1);
            let Some(setting) = Setting::all().iter().find(|row| row.variable() == plain) else {
                let hint =
                    Setting::similar(name).map(|row| format!("; did you mean {}?", row.variable()));
                let hint = hint.unwrap_or_default();
                self.warnings.push(format!(
                    "ignoring unknown environment variable {variable}{hint}"
                ));
                continue;
            };
            // Templates leave unused variables empty. An empty member list or path remains an
            // error: the default would bootstrap a cluster, or start without the data or secret.
            let is_optional = setting.shorthand_for().is_some()
                || setting.is(&Attribute::Additive)
                || !matches!(setting.form, Form::List(_) | Form::Path(_) | Form::Text(_));
            if !(value.is_empty() && is_optional) {
                let (items, origin) = (setting.items_of(value), format!("{variable}: "));
                let source = match plain == variable {
                    true => &mut self.environment,
                    false => &mut self.defaults,
                };
                source.push(Assignment {
                    setting,
                    items,
                    origin,
                });
            }
        }
    }

    /// Whether `redis-files` will be on, given the value of that flag. This reads the file, so its
    /// name and the environment must be known.
    #[doc(hidden)]
    pub fn has_redis_files(&mut self, flag: Option<&OsStr>) -> Result<bool, ConfigError> {
        self.read_file()?;
        let file = self.file_layer.iter().flat_map(|layer| &layer.assignments);
        let assignments = self.defaults.iter().chain(file).chain(&self.environment);
        let given = assignments.filter(|one| one.setting.name == "redis-files");
        let values = given.flat_map(|one| &one.items).map(OsString::as_os_str);
        let value = values.chain(flag).next_back();
        Ok(value.and_then(OsStr::to_str).and_then(parse_bool) == Some(true))
    }

    fn read_file(&mut self) -> Result<(), ConfigError> {
        if self.file_layer.is_some() {
            return Ok(());
        }
        let Some(path) = self.file.clone() else {
            return self.parse_file(None);
        };
        let text = TextFile::read_config(&path)
            .map_err(|reason| ConfigError(format!("config {}: {reason}", path.display())))?;
        self.parse_file(Some((&path, &text)))
    }

    fn parse_file(&mut self, file: Option<(&Path, &str)>) -> Result<(), ConfigError> {
        let (mut assignments, lines) = match file {
            Some((path, text)) if file::is_redis_conf(path, text) => {
                self.as_redis = true;
                (Vec::new(), redis::parse(path, text)?)
            }
            Some((path, text)) => (file::parse(path, text)?, Vec::new()),
            None => Default::default(),
        };
        let mut redis = Translation::new(lines, std::mem::take(&mut self.directives))?;
        assignments.append(&mut redis.assignments);
        self.file_layer = Some(FileLayer { assignments, redis });
        Ok(())
    }

    pub(super) fn merge(mut self) -> Result<Merged, ConfigError> {
        self.read_file()?;
        let file = self.file.take();
        Ok(Merged {
            file,
            ..self.merge_layers()?
        })
    }

    /// Merges the sources with a configuration file, given as its path and contents.
    pub(super) fn merge_with(mut self, file: Option<(&Path, &str)>) -> Result<Merged, ConfigError> {
        self.parse_file(file)?;
        self.merge_layers()
    }

    fn merge_layers(self) -> Result<Merged, ConfigError> {
        let Sources {
            flags,
            mut environment,
            defaults,
            as_redis,
            file_layer,
            mut warnings,
            ..
        } = self;
        let FileLayer {
            assignments: file,
            redis,
        } = file_layer.unwrap_or_default();
        // An overridden value is not parsed, so a flag can correct an invalid variable.
        environment.retain(|low| !low.is_overridden_by(&flags));
        // Version 0.1.0 ignored KVD_DIR and its like. A start script that uses such a name for its own
        // purposes must not move the node away from the directory or address in its file.
        environment.retain(
            |Assignment {
                 setting, origin, ..
             }| {
                let full = setting.shorthand_for();
                let shadowed =
                    full.filter(|full| file.iter().any(|given| given.setting.name == *full));
                warnings.extend(
                    shadowed.map(|full| {
                        format!("{origin}ignored, because the config file sets {full}")
                    }),
                );
                shadowed.is_none()
            },
        );
        let redis_defaults = as_redis.then(redis::defaults).unwrap_or_default();
        let mut layers = [redis_defaults, defaults, file, environment, flags].into_iter();
        let mut merged = Merged {
            warnings,
            redis,
            as_redis,
            ..Merged::default()
        };
        for is_default in [true, true, false, false, false] {
            let mut layer = layers.next().expect("one for each source");
            let higher = layers.as_slice();
            layer.retain(|low| !higher.iter().any(|high| low.is_overridden_by(high)));
            merged.apply(&layer)?;
            if is_default {
                merged.given.clear();
            }
        }
        Ok(merged)
    }
}

impl Assignment {
    fn is_overridden_by(&self, source: &[Assignment]) -> bool {
        !self.setting.is(&Attribute::Additive)
            && source.iter().any(|high| {
                let name = high.setting.name.as_str();
                self.setting.name == name || self.setting.shorthand_for() == Some(name)
            })
    }
}

impl Merged {
    /// An invalid item changes nothing, even if a part of it is valid.
    fn apply_valid_items(&mut self, assignment: &Assignment) {
        let (setting, origin) = (assignment.setting, &assignment.origin);
        for item in assignment.items.chunks(1) {
            let mut values = self.values.clone();
            match setting.assign(&mut values, item) {
                Ok(()) => {
                    self.values = values;
                    self.given.push(&setting.name);
                }
                Err(reason) => self.warnings.push(format!("{origin}ignoring {reason}")),
            }
        }
    }

    /// Applies one source. Within it, a full setting takes precedence over its shorthands.
    fn apply(&mut self, source: &[Assignment]) -> Result<(), ConfigError> {
        let mut shadowed = Vec::new();
        for assignment in source {
            let Assignment {
                setting,
                items,
                origin,
            } = assignment;
            if let Some(full) = setting.shorthand_for()
                && source.iter().any(|other| other.setting.name == full)
            {
                shadowed.push((assignment, full));
                continue;
            }
            let is_variable = origin.starts_with("KVD_");
            self.from_variables
                .extend(is_variable.then_some(&*setting.name));
            if setting.is(&Attribute::Lenient)
                || is_variable && setting.is(&Attribute::LenientVariable)
            {
                self.apply_valid_items(assignment);
                continue;
            }
            setting
                .assign(&mut self.values, items)
                .map_err(|reason| ConfigError(format!("{origin}{reason}")))?;
            self.given.push(&setting.name);
        }
        for (
            Assignment {
                setting,
                items,
                origin,
            },
            full,
        ) in shadowed
        {
            let mut copy = self.values.clone();
            if setting.assign(&mut copy, items).is_ok()
                && setting.show(&copy) == setting.show(&self.values)
            {
                continue;
            }
            let conflict = format!("{origin}{} contradicts {full}", setting.name);
            // A start script may use a variable such as KVD_DIR for its own purposes.
            match origin.starts_with("KVD_") {
                true => self.warnings.push(format!("{conflict} and is ignored")),
                false => return Err(ConfigError(format!("{conflict}; set only one of them"))),
            }
        }
        Ok(())
    }
}

/// Whether Kubernetes or Docker injected the variable for a service called `kvd` or `kvd-*`.
fn is_service_link(variable: &str, value: &OsStr) -> bool {
    let numbered = |(_, rest): (&str, &str)| rest.starts_with(|c: char| c.is_ascii_digit());
    variable.ends_with("_PORT") && value.to_string_lossy().contains("://")
        || variable.ends_with("_SERVICE_HOST")
        || variable.contains("_SERVICE_PORT")
        || variable.rsplit_once("_PORT_").is_some_and(numbered)
}
