//! Runs a release's containers as plain processes.
//!
//! A pod becomes a folder and a loopback address of its own, and its ports become free ones.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::net::TcpStream;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use kvd_tests::tls::{authority, client_config};
use kvd_tests::{built, free_port, http, text, until};
use rustls::{ClientConnection, StreamOwned};
use serde_json::Value;
use tempfile::TempDir;

use super::chart::{NAMESPACE, Release, items, string};

const PORTS: [u16; 3] = [6379, 8379, 19000];

/// The addresses that pods get, in the order of their creation.
pub(super) fn addresses() -> impl Iterator<Item = String> {
    (1..=9).map(|n| format!("127.0.0.{n}"))
}

struct Pod {
    ip: String,
    spec: Value,
    process: Child,
}

impl Drop for Pod {
    fn drop(&mut self) {
        // The process may have exited already.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

pub(super) struct Namespace {
    pods: BTreeMap<String, Pod>,
    /// By Secret and key.
    secrets: BTreeMap<String, BTreeMap<String, String>>,
    deployed: Release,
    /// The address of each pod that has existed, and what each DNS name resolves to.
    ips: BTreeMap<String, String>,
    hosts: BTreeMap<String, String>,
    /// In place of [`PORTS`].
    ports: [u16; 3],
    root: TempDir,
}

impl Namespace {
    pub(super) fn new() -> Self {
        Namespace {
            pods: BTreeMap::new(),
            secrets: BTreeMap::new(),
            deployed: Release::default(),
            ips: BTreeMap::new(),
            hosts: BTreeMap::new(),
            ports: PORTS.map(|_| free_port()),
            root: tempfile::tempdir().unwrap(),
        }
    }

    pub(super) fn create_secret(&mut self, name: &str, keys: &[(impl ToString, impl ToString)]) {
        let keys = keys
            .iter()
            .map(|(key, value)| (key.to_string(), value.to_string()));
        self.secrets.insert(name.to_owned(), keys.collect());
    }

    /// As `helm upgrade --install`. Returns what the hooks printed, as an error if one failed.
    pub(super) fn deploy(&mut self, release: &Release) -> Result<String, String> {
        let action = match self.deployed.0.is_empty() {
            true => "install",
            false => "upgrade",
        };
        let before = self.run_hooks(release, &format!("pre-{action}"))?;
        self.apply(release);
        Ok(before + &self.run_hooks(release, &format!("post-{action}"))?)
    }

    fn run_hooks(&self, release: &Release, event: &str) -> Result<String, String> {
        let mut printed = String::new();
        for job in release.hooks(event) {
            let (name, spec) = (&job["metadata"]["name"], &job["spec"]["template"]["spec"]);
            printed += &outcome(&mut self.command(string(name), spec, None))?;
        }
        Ok(printed)
    }

    fn apply(&mut self, release: &Release) {
        self.deployed = release.clone();
        let mut wanted = BTreeMap::new();
        for set in release.all("StatefulSet") {
            let service = string(&set["spec"]["serviceName"]);
            assert!(release.named("Service", service).is_some(), "{service}");
            for n in 0..set["spec"]["replicas"].as_u64().unwrap() {
                let pod = format!("{}-{n}", string(&set["metadata"]["name"]));
                let next = addresses().nth(self.ips.len()).unwrap();
                let ip = self.ips.entry(pod.clone()).or_insert(next).clone();
                self.hosts
                    .insert(format!("{pod}.{service}.{NAMESPACE}.svc"), ip);
                wanted.insert(pod, set["spec"]["template"]["spec"].clone());
            }
        }
        let service = release.named("Service", "kvd").unwrap();
        let last = release.selected(&service["spec"]["selector"]).pop();
        let ip = self.ips[&format!("{}-0", last.unwrap())].clone();
        self.hosts.insert(format!("kvd.{NAMESPACE}.svc"), ip);
        self.pods
            .retain(|name, pod| wanted.get(name) == Some(&pod.spec));
        wanted.retain(|name, _| !self.pods.contains_key(name));
        for (name, spec) in wanted {
            self.start(name, spec);
        }
    }

    fn start(&mut self, name: String, spec: Value) {
        let log = File::create(self.root.path().join(format!("{name}.log"))).unwrap();
        let process = self.command(&name, &spec, None).stderr(log).spawn();
        let (ip, process) = (self.ips[&name].clone(), process.unwrap());
        self.pods.insert(name, Pod { ip, spec, process });
    }

    /// Replaces the pods from the last to the first. All must be ready before the next one goes.
    pub(super) fn roll(&mut self, release: &Release) {
        for name in self.ips.clone().into_keys().rev() {
            let set = release.named("StatefulSet", name.rsplit_once('-').unwrap().0);
            self.crash(&name);
            self.start(name, set.unwrap()["spec"]["template"]["spec"].clone());
            self.await_probes();
        }
    }

    /// As `kubectl exec POD -- kvd ARGS`.
    #[track_caller]
    pub(super) fn exec(&self, pod: &str, args: &[&str]) -> String {
        outcome(&mut self.command(pod, &self.pods[pod].spec, Some(args))).unwrap()
    }

    pub(super) fn client_addr(&self, pod: &str) -> String {
        format!("{}:{}", self.pods[pod].ip, self.ports[0])
    }

    pub(super) fn pids(&self) -> Vec<u32> {
        self.pods.values().map(|pod| pod.process.id()).collect()
    }

    /// Kills a pod. The next deployment starts it again.
    pub(super) fn crash(&mut self, pod: &str) {
        self.pods.remove(pod);
    }

    /// Starts the hook that must end before a pod is stopped.
    pub(super) fn pre_stop(&self, pod: &str) -> Child {
        let mut spec = self.pods[pod].spec.clone();
        let container = &mut spec["containers"][0];
        container["command"] = container["lifecycle"]["preStop"]["exec"]["command"].clone();
        container["args"] = Value::Null;
        assert!(container["command"].is_array(), "{pod} has no preStop");
        let mut hook = self.command(pod, &spec, None);
        hook.stdout(Stdio::piped()).spawn().unwrap()
    }

    pub(super) fn delete_pods(&mut self) {
        self.pods.clear();
    }

    /// Waits until every pod passes its three probes.
    pub(super) fn await_probes(&self) {
        for (name, pod) in &self.pods {
            for probe in ["startupProbe", "livenessProbe", "readinessProbe"] {
                until(&format!("{probe} of {name}"), || self.passes(pod, probe));
            }
        }
    }

    fn passes(&self, pod: &Pod, probe: &str) -> bool {
        let container = &pod.spec["containers"][0];
        let get = &container[probe]["httpGet"];
        let mut ports = items(&container["ports"]).iter();
        let port = &ports.find(|it| it["name"] == get["port"]).unwrap()["containerPort"];
        let port = self.ports[PORTS.iter().position(|it| port == it).unwrap()];
        let Ok(stream) = TcpStream::connect((&*pod.ip, port)) else {
            return false;
        };
        let request = format!("GET {} HTTP/1.0\r\n\r\n", string(&get["path"]));
        if get["scheme"] == "HTTP" {
            return http::exchange(stream, &request).status == 200;
        }
        let host = pod.ip.clone().try_into().unwrap();
        let session = ClientConnection::new(client_config(&[authority()], None), host).unwrap();
        http::exchange(StreamOwned::new(session, stream), &request).status == 200
    }

    /// A pod's container, or kvd with these arguments in it.
    fn command(&self, pod: &str, spec: &Value, exec: Option<&[&str]>) -> Command {
        let container = &spec["containers"][0];
        let (variables, mounts) = (self.variables(pod, container), self.mounts(pod, spec));
        let localize = |word: &str| self.localize(pod, &mounts, word);
        let mut words = Vec::new();
        if exec.is_some() || container["command"].is_null() {
            words.push("kvd".to_owned());
        }
        let own = [&container["command"], &container["args"]].map(items);
        match exec {
            Some(args) => words.extend(args.iter().map(ToString::to_string)),
            None => words.extend(own.concat().iter().map(|it| expand(string(it), &variables))),
        }
        let mut command = Command::new(&words[0]);
        command.args(words[1..].iter().map(|word| localize(word)));
        command.env_clear().current_dir(self.root.path());
        command.env("PATH", format!("{}:/usr/bin:/bin", text(built())));
        for (name, value) in &variables {
            command.env(name, localize(value));
        }
        command
    }

    fn variables(&self, pod: &str, container: &Value) -> BTreeMap<String, String> {
        let mut variables = BTreeMap::new();
        for source in items(&container["envFrom"]) {
            variables.extend(self.secrets[string(&source["secretRef"]["name"])].clone());
        }
        for variable in items(&container["env"]) {
            let from = &variable["valueFrom"];
            let value = if from["fieldRef"]["fieldPath"] == "metadata.name" {
                pod.to_owned()
            } else if let Some(name) = from["configMapKeyRef"]["name"].as_str() {
                let map = self.deployed.named("ConfigMap", name).unwrap();
                string(&map["data"][string(&from["configMapKeyRef"]["key"])]).to_owned()
            } else {
                expand(string(&variable["value"]), &variables)
            };
            variables.insert(string(&variable["name"]).to_owned(), value);
        }
        variables
    }

    /// Creates a pod's volumes, and returns the folder of each mount path.
    fn mounts(&self, pod: &str, spec: &Value) -> Vec<(String, PathBuf)> {
        let mounts = items(&spec["containers"][0]["volumeMounts"]).iter();
        let folders = mounts.map(|mount| {
            let mut volumes = items(&spec["volumes"]).iter();
            let volume = volumes.find(|volume| volume["name"] == mount["name"]);
            let volume = volume.unwrap_or(&Value::Null);
            let own = format!("{}-{pod}", string(&mount["name"]));
            let claim = volume["persistentVolumeClaim"]["claimName"].as_str();
            let folder = self.root.path().join(claim.unwrap_or(&own));
            fs::create_dir_all(&folder).unwrap();
            for item in items(&volume["secret"]["items"]) {
                let secret = &self.secrets[string(&volume["secret"]["secretName"])];
                let file = folder.join(string(&item["path"]));
                // A running node may be reading it.
                if !file.exists() {
                    fs::write(file, &secret[string(&item["key"])]).unwrap();
                }
            }
            (string(&mount["mountPath"]).to_owned(), folder)
        });
        folders.collect()
    }

    /// `word` with this machine's addresses and paths.
    fn localize(&self, pod: &str, mounts: &[(String, PathBuf)], word: &str) -> String {
        let (flag, value) = word.split_at(word.find('=').map_or(0, |at| at + 1));
        for (path, folder) in mounts {
            if let Some(rest) = value.strip_prefix(path) {
                return format!("{flag}{}{rest}", text(folder));
            }
        }
        let mut word = word.to_owned();
        let any = self.ips.get(pod).map(|ip| ("[::]", ip));
        for (host, ip) in self.hosts.iter().map(|(host, ip)| (&**host, ip)).chain(any) {
            for (usual, port) in PORTS.into_iter().zip(self.ports) {
                word = word.replace(&format!("{host}:{usual}"), &format!("{ip}:{port}"));
            }
        }
        assert!(
            ![".svc", "0.0.0.0", "[::]"]
                .iter()
                .any(|host| word.contains(host)),
            "{word} does not resolve"
        );
        word
    }
}

impl Drop for Namespace {
    fn drop(&mut self) {
        for pod in self.ips.keys().filter(|_| std::thread::panicking()) {
            let log = fs::read_to_string(self.root.path().join(format!("{pod}.log")));
            eprintln!("{pod}:\n{}", log.unwrap_or_default());
        }
    }
}

/// All that a command prints, as an error if it fails.
fn outcome(command: &mut Command) -> Result<String, String> {
    let output = command.output().unwrap();
    let printed = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    match output.status.success() {
        true => Ok(printed),
        false => Err(printed),
    }
}

/// Replaces `$(NAME)` and `$$`, as Kubernetes does.
pub(super) fn expand(word: &str, variables: &BTreeMap<String, String>) -> String {
    let parts = word.split("$$").map(|part| {
        let mut part = part.to_owned();
        for (name, value) in variables {
            part = part.replace(&format!("$({name})"), value);
        }
        part
    });
    parts.collect::<Vec<_>>().join("$")
}
