//! A file of `bench/forms`: a data set, and the forms of commands that are measured on it.

use anyhow::{Context as _, Result, bail};

use super::pattern::Pattern;

/// The longest pipeline of a form that sets no other. It is half of a usual collection.
const COUNT_MAX: u64 = 500;

#[derive(Default)]
pub(super) struct FormFile {
    pub loads: Vec<Repeated>,
    /// Commands whose replies become arguments, by name.
    pub saves: Vec<(&'static str, Pattern)>,
    /// Commands that show whether a form has restored the data.
    pub checks: Vec<Pattern>,
    /// Data commands that cannot be measured, and why.
    pub skips: Vec<(&'static str, &'static str)>,
    pub forms: Vec<Form>,
}

/// One way to call a command.
pub(super) struct Form {
    pub name: String,
    /// The commands that count as one call.
    pub commands: Vec<Pattern>,
    pub before: Vec<Repeated>,
    pub after: Vec<Repeated>,
    pub count_max: u64,
    /// A multiplier for `--rounds`.
    pub rounds_factor: u32,
    /// An expression for the calls in a round, if they are not chosen by their cost.
    pub count: Option<&'static str>,
    /// Whether a round lasts until kvd has completed its checkpoint.
    pub includes_checkpoint: bool,
    /// The highest acceptable ratio to the peer.
    pub target: Option<f64>,
}

/// Commands that are sent outside the measurement.
pub(super) struct Repeated {
    /// An expression for the number of calls.
    pub count: &'static str,
    pub commands: Vec<Pattern>,
}

impl FormFile {
    pub(super) fn parse(text: &'static str) -> Result<Self> {
        let mut file = FormFile::default();
        for line in text.lines() {
            if !line.is_empty() && !line.starts_with('#') {
                file.add(line).context(line)?;
            }
        }
        Ok(file)
    }

    fn add(&mut self, line: &'static str) -> Result<()> {
        match first_word(line) {
            ("load", rest) => self.loads.push(Repeated::parse(rest)?),
            ("check", rest) => self.checks.push(Pattern::parse(rest)?),
            ("skip", rest) => self.skips.push(first_word(rest)),
            ("save", rest) => {
                let (name, command) = first_word(rest);
                self.saves.push((name, Pattern::parse(command)?));
            }
            _ => self.forms.push(Form::parse(line)?),
        }
        Ok(())
    }
}

impl Form {
    fn parse(line: &'static str) -> Result<Self> {
        let mut parts = line.split(" | ");
        let commands = commands(parts.next().unwrap_or_default())?;
        let texts: Vec<_> = commands.iter().map(|command| command.text).collect();
        let mut form = Form {
            name: texts.join(" ; "),
            commands,
            before: Vec::new(),
            after: Vec::new(),
            count_max: COUNT_MAX,
            rounds_factor: 1,
            count: None,
            includes_checkpoint: false,
            target: None,
        };
        for option in parts {
            match first_word(option) {
                ("before", rest) => form.before.push(Repeated::parse(rest)?),
                ("after", rest) => form.after.push(Repeated::parse(rest)?),
                ("max", count) => form.count_max = count.parse()?,
                ("rounds", factor) => form.rounds_factor = factor.parse()?,
                ("count", count) => form.count = Some(count),
                ("checkpoint", "") => form.includes_checkpoint = true,
                ("target", ratio) => form.target = Some(ratio.parse()?),
                _ => bail!("unknown option: {option}"),
            }
        }
        Ok(form)
    }

    /// Whether one of its commands begins with one of the prefixes, or there are none.
    pub(super) fn is_selected(&self, prefixes: &[String]) -> bool {
        prefixes.is_empty()
            || self.commands.iter().any(|command| {
                let text = command.text.to_lowercase();
                prefixes
                    .iter()
                    .any(|prefix| text.starts_with(&prefix.to_lowercase()))
            })
    }
}

impl Repeated {
    fn parse(text: &'static str) -> Result<Self> {
        let (count, rest) = first_word(text);
        Ok(Repeated {
            count,
            commands: commands(rest)?,
        })
    }
}

fn commands(text: &'static str) -> Result<Vec<Pattern>> {
    text.split(" ; ").map(Pattern::parse).collect()
}

fn first_word(text: &str) -> (&str, &str) {
    text.split_once(' ').unwrap_or((text, ""))
}
