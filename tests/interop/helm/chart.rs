//! Runs helm on the chart.

use std::fs;
use std::process::{Command, Output};

use kvd_tests::{repository, text};
use serde_json::Value;

pub(super) const NAMESPACE: &str = "prod";

/// Prints the documents of `input` as one JSON object, with the YAML parser that Kubernetes has.
const TO_JSON: &str = r#"{{- $items := list }}
{{- range splitList "\n---\n" (.Files.Get "input") }}{{ $items = append $items (fromYaml .) }}{{ end }}
{{ dict "items" $items | toJson }}"#;

fn helm(args: &[&str]) -> Output {
    let home = tempfile::tempdir().unwrap();
    let mut helm = Command::new("helm");
    // Without the user's configuration, it knows no cluster.
    helm.env_clear().env("HOME", home.path());
    helm.env("PATH", std::env::var_os("PATH").unwrap());
    helm.args(args).output().expect("helm is installed")
}

fn with_chart(subcommand: &[&str], values: &Value) -> Output {
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, values.to_string()).unwrap();
    let chart = repository().join("deploy/helm/kvd");
    let flags = [text(&chart), "-n", NAMESPACE, "-f", text(file.path())];
    helm(&[subcommand, &flags].concat())
}

#[track_caller]
fn printed(output: Output) -> String {
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// Why helm refuses these values.
#[track_caller]
pub(super) fn refusal(values: &Value) -> String {
    let output = with_chart(&["template", "kvd"], values);
    assert!(!output.status.success(), "{values} is accepted");
    String::from_utf8(output.stderr).unwrap()
}

/// The elements of an array, which may be absent.
pub(super) fn items(array: &Value) -> &[Value] {
    array.as_array().map_or(&[], Vec::as_slice)
}

#[track_caller]
pub(super) fn string(value: &Value) -> &str {
    value
        .as_str()
        .unwrap_or_else(|| panic!("{value} is not text"))
}

/// The objects of the release `kvd`.
#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct Release(pub(super) Vec<Value>);

impl Release {
    /// Lints and renders the chart.
    #[track_caller]
    pub(super) fn new(values: &Value) -> Self {
        printed(with_chart(&["lint", "--strict"], values));
        let yaml = printed(with_chart(&["template", "kvd"], values));
        let converter = tempfile::tempdir().unwrap();
        fs::create_dir(converter.path().join("templates")).unwrap();
        for (file, content) in [
            ("Chart.yaml", "{apiVersion: v2, name: json, version: 1.0.0}"),
            ("templates/json.yaml", TO_JSON),
            ("input", &yaml),
        ] {
            fs::write(converter.path().join(file), content).unwrap();
        }
        let json = printed(helm(&["template", text(converter.path())]));
        let json: Value = serde_json::from_str(&json[json.find('{').unwrap()..]).unwrap();
        let objects = items(&json["items"]);
        assert!(objects.iter().all(|it| it["kind"].is_string()), "{json}");
        Release(objects.to_vec())
    }

    pub(super) fn all<'a>(&'a self, kind: &'a str) -> impl Iterator<Item = &'a Value> {
        self.0.iter().filter(move |object| object["kind"] == kind)
    }

    pub(super) fn named<'a>(&'a self, kind: &'a str, name: &str) -> Option<&'a Value> {
        self.all(kind).find(|it| it["metadata"]["name"] == name)
    }

    /// The Jobs that run at an event, such as `post-install`.
    pub(super) fn hooks<'a>(&'a self, event: &'a str) -> impl Iterator<Item = &'a Value> {
        self.all("Job").filter(move |job| {
            let events = string(&job["metadata"]["annotations"]["helm.sh/hook"]);
            events.split(',').any(|it| it == event)
        })
    }

    /// The StatefulSets and Jobs whose pods have all these labels.
    pub(super) fn selected(&self, labels: &Value) -> Vec<&str> {
        let matches = |object: &&Value| {
            let own = &object["spec"]["template"]["metadata"]["labels"];
            let mut wanted = labels.as_object().unwrap().iter();
            wanted.all(|(label, value)| own[label] == *value)
        };
        let matching = self.0.iter().filter(matches);
        matching.map(|it| string(&it["metadata"]["name"])).collect()
    }
}
