//! The Helm chart: linted, rendered, and run as processes. No Kubernetes takes part.

mod chart;
mod pods;

use std::collections::{BTreeMap, BTreeSet};
use std::io::{BufRead as _, BufReader};

use kvd::metrics::shards::ShardsStatus;
use kvd::resp::Reply;
use kvd_tests::s3::{BUCKET, S3};
use kvd_tests::tls::{authority, client_config};
use kvd_tests::{Client, shared, until};
use rcgen::SanType;
use serde_json::{Value, json};

use self::chart::{Release, items, refusal, string};
use self::pods::{Namespace, addresses, expand};

const CLUSTER_SECRET: (&str, &str) = ("cluster-secret", "0123456789abcdef");

/// A shell, Kubernetes and YAML would each change this name, given the chance.
const ADMIN: &str = "$(SEED)$$'a\"#*{:`b`}";

/// The first has slot 3300, and the second 15495.
const KEYS: [&str; 2] = ["app:{b}", "app:{a}"];

fn secure_namespace(s3: &S3) -> Namespace {
    let mut namespace = Namespace::new();
    let users = format!(
        "user default off\nuser {ADMIN} on >root ~* &* +@all\nuser app on >app ~app:* +@all -@dangerous\n"
    );
    let auth = [
        CLUSTER_SECRET,
        ("password", "initial"),
        ("admin", "root"),
        ("users.acl", users.as_str()),
    ];
    namespace.create_secret("logins", &auth);
    let issued = authority().issue(|params| {
        let names = addresses().map(|ip| SanType::IpAddress(ip.parse().unwrap()));
        params.subject_alt_names = names.collect();
    });
    let tls = [
        ("tls.crt", issued.cert),
        ("tls.key", issued.key),
        ("ca.crt", authority().pem()),
    ];
    namespace.create_secret("certificate", &tls);
    namespace.create_secret("bucket", &s3.variables());
    namespace
}

fn secure_release(shards: u32, members: u32) -> Release {
    Release::new(&json!({
        "shards": shards,
        "members": members,
        "rebalance": { "rate": 100_000_000 },
        "auth": {
            "secret": "logins", "aclFileKey": "users.acl", "jobUser": ADMIN, "jobPasswordKey": "admin",
        },
        "tls": { "secret": "certificate", "authClients": true },
        "archive": { "location": format!("s3://{BUCKET}/kvd"), "secret": "bucket" },
        "settings": { "maxmemory": 100_000_000, "archive-max-lag": "1s", "election-timeout": "1s" },
    }))
}

/// Runs a subcommand in the first pod, as the administrator.
#[track_caller]
fn administer(namespace: &Namespace, line: &str) -> String {
    let user = format!("--user={ADMIN}");
    let login = [&*user, "--password-file=/etc/kvd/auth/admin"];
    let args = Vec::from_iter(line.split(' ').chain(login));
    namespace.exec("kvd-shard0-0", &args)
}

/// The number of slots of each shard.
fn slots(namespace: &Namespace) -> Vec<usize> {
    let status: ShardsStatus =
        serde_json::from_str(&administer(namespace, "shard list --json")).unwrap();
    status.shards.iter().map(|it| it.slot_count()).collect()
}

/// Sends a command as the user `app`, and follows redirects.
fn as_app(namespace: &Namespace, args: &[&str]) -> Reply {
    let (mut addr, mut reply) = (namespace.client_addr("kvd-shard0-0"), Reply::Ok);
    until("the key's shard answers", || {
        let mut client = Client::connect(&format!("rediss://{addr}")).unwrap();
        assert_eq!(client.call(&["AUTH", "app", "app"]), Reply::Ok);
        reply = client.call(args);
        match &reply {
            Reply::Error(text) if text.starts_with("MOVED") => {
                addr = text.rsplit(' ').next().unwrap().to_owned();
                false
            }
            _ => true,
        }
    });
    reply
}

#[test]
fn shards_with_tls_users_and_a_bucket_grow_and_shrink_only_when_drained() {
    let (_shared, s3) = (shared(), S3::start(None));
    let mut namespace = secure_namespace(&s3);
    let [two, three] = [2, 3].map(|shards| secure_release(shards, 2));
    namespace.deploy(&two).unwrap();
    namespace.await_probes();
    assert_eq!(slots(&namespace), [8192, 8192]);
    for key in KEYS {
        assert_eq!(as_app(&namespace, &["SET", key, key]), Reply::Ok);
    }
    assert!(as_app(&namespace, &["GET", "{a}"]).is_error());
    for pod in ["kvd-shard0-1", "kvd-shard1-1"] {
        let addr = namespace.client_addr(pod);
        let mut client = Client::connect(&format!("rediss://{addr}")).unwrap();
        assert!(client.call(&["AUTH", "initial"]).is_error());
        let anonymous = Client::connect_tls(&addr, client_config(&[authority()], None));
        assert!(anonymous.unwrap().try_call(&["PING"]).is_err());
    }
    until("both shards have an archive", || {
        let objects = s3.state().objects.clone();
        let timelines = objects.keys().filter_map(|key| key.split('/').nth(1));
        timelines.collect::<BTreeSet<_>>().len() == 2
    });

    let pids = namespace.pids();
    assert!(!namespace.deploy(&two).unwrap().contains("added"));
    assert!(namespace.deploy(&three).unwrap().contains("added shard2"));
    assert_eq!(slots(&namespace), [5462, 5461, 5461]);
    assert_eq!(namespace.pids()[..4], pids);

    let refused = namespace.deploy(&two).unwrap_err();
    assert!(
        refused.contains("members: kvd-shard2-0 kvd-shard2-1\n"),
        "{refused}"
    );
    let refused = namespace.deploy(&secure_release(3, 1)).unwrap_err();
    assert!(
        refused.contains("members: kvd-shard0-1 kvd-shard1-1 kvd-shard2-1\n"),
        "{refused}"
    );
    administer(&namespace, "shard remove shard2");
    namespace.deploy(&two).unwrap();
    assert_eq!(namespace.pids(), pids);
    assert_eq!(slots(&namespace), [8192, 8192]);

    // On the volumes that the removed shard has left.
    namespace.deploy(&three).unwrap();
    assert_eq!(slots(&namespace), [5462, 5461, 5461]);
    for key in KEYS {
        assert_eq!(as_app(&namespace, &["GET", key]), Reply::Bulk(key.into()));
    }
}

#[test]
fn one_shard_archives_to_a_claim_and_can_be_upgraded_while_it_is_down() {
    let (_shared, mut namespace) = (shared(), Namespace::new());
    namespace.create_secret("kvd", &[CLUSTER_SECRET, ("password", "x")]);
    let mut values = json!({
        "archive": { "claim": "shared" },
        "settings": { "archive-max-lag": "1s" },
    });
    let release = Release::new(&values);
    namespace.deploy(&release).unwrap();
    namespace.await_probes();
    let mut client = Client::connect(&namespace.client_addr("kvd-shard0-2")).unwrap();
    assert!(client.call(&["SET", "k", "v"]).is_error());
    assert_eq!(client.call(&["AUTH", "x"]), Reply::Ok);
    assert_eq!(client.call(&["SET", "k", "v"]), Reply::Ok);
    until("the archive has begun", || {
        let status = namespace.exec("kvd-shard0-1", &["status"]);
        status.contains("Archive: up to entry") && !status.contains("entry 0,")
    });
    let find = ["archive", "find", "/archive", "--key=k", "--quick"];
    for pod in ["kvd-shard0-0", "kvd-shard0-1"] {
        until("every pod finds the write", || {
            namespace.exec(pod, &find).contains("SET k v")
        });
    }

    values["members"] = json!(2);
    let smaller = Release::new(&values);
    let refused = namespace.deploy(&smaller).unwrap_err();
    assert!(refused.contains("members: kvd-shard0-2\n"), "{refused}");
    namespace.delete_pods();
    let refused = namespace.deploy(&smaller).unwrap_err();
    assert!(refused.contains("cannot say"), "{refused}");
    namespace.deploy(&release).unwrap();
    namespace.await_probes();

    let exec = |args: &[&str]| namespace.exec("kvd-shard0-0", args);
    exec(&["member", "remove", "kvd-shard0-2"]);
    until("it is removed", || {
        !exec(&["shard", "list", "--json"]).contains("kvd-shard0-2")
    });
    namespace.deploy(&smaller).unwrap();
    namespace.await_probes();
}

fn await_three_voters(namespace: &Namespace) {
    namespace.await_probes();
    until("all three vote", || {
        let status = namespace.exec("kvd-shard0-2", &["status"]);
        status.matches("follower").count() == 2
    });
}

#[test]
fn an_update_waits_while_a_lower_pod_is_down() {
    let (_shared, mut namespace) = (shared(), Namespace::new());
    namespace.create_secret("kvd", &[CLUSTER_SECRET, ("password", "x")]);
    // As with the values of an earlier chart.
    let release = Release::new(&json!({ "stopWaitSeconds": null }));
    let set = &release.all("StatefulSet").next().unwrap()["spec"];
    assert_eq!(set["podManagementPolicy"], "Parallel", "it is immutable");
    assert_eq!(
        set["template"]["spec"]["terminationGracePeriodSeconds"],
        3660
    );
    namespace.deploy(&release).unwrap();
    await_three_voters(&namespace);
    namespace.crash("kvd-shard0-0");
    let mut hook = namespace.pre_stop("kvd-shard0-2");
    let mut lines = BufReader::new(hook.stdout.take().unwrap()).lines();
    assert_eq!(
        lines.next().unwrap().unwrap(),
        "waiting: the quorum needs this node"
    );
    assert_eq!(hook.try_wait().unwrap(), None);
    namespace.deploy(&release).unwrap();
    until("the hook ends", || hook.try_wait().unwrap().is_some());
    assert!(hook.wait().unwrap().success());
}

#[test]
fn an_uninstall_leaves_no_pod_waiting() {
    let _shared = shared();
    let mut namespace = Namespace::new();
    namespace.create_secret("kvd", &[CLUSTER_SECRET, ("password", "x")]);
    namespace.deploy(&Release::new(&json!({}))).unwrap();
    await_three_voters(&namespace);
    let pods = ["kvd-shard0-0", "kvd-shard0-1", "kvd-shard0-2"];
    let mut hooks = pods.map(|pod| (pod, namespace.pre_stop(pod)));
    until("all pods have stopped", || {
        for (pod, hook) in &mut hooks {
            if let Some(status) = hook.try_wait().unwrap() {
                assert!(status.success());
                namespace.crash(pod);
            }
        }
        namespace.pids().is_empty()
    });
}

#[test]
fn two_upgrades_rotate_the_cluster_secret() {
    let (_shared, mut namespace) = (shared(), Namespace::new());
    let keys = [
        CLUSTER_SECRET,
        ("next", "fedcba9876543210"),
        ("password", "x"),
    ];
    namespace.create_secret("kvd", &keys);
    let release = |current: Option<&str>, old: Option<&str>| {
        let auth = json!({ "clusterSecretKey": current, "oldClusterSecretKey": old });
        Release::new(&json!({ "auth": auth }))
    };
    namespace.deploy(&release(None, None)).unwrap();
    await_three_voters(&namespace);
    namespace.roll(&release(Some("next"), Some(CLUSTER_SECRET.0)));
    namespace.create_secret("kvd", &keys[1..]);
    namespace.roll(&release(Some("next"), Some("")));
}

#[test]
fn every_shard_is_limited_protected_and_spread() {
    let _shared = shared();
    let values = json!({ "shards": 2, "antiAffinity": { "required": true } });
    let release = Release::new(&values);
    assert_eq!(release, Release::new(&values), "nothing is generated");
    for name in ["kvd-shard0", "kvd-shard1"] {
        let set = &release.named("StatefulSet", name).unwrap()["spec"];
        let budget = &release.named("PodDisruptionBudget", name).unwrap()["spec"];
        let apart = &set["template"]["spec"]["affinity"]["podAntiAffinity"];
        let apart = &apart["requiredDuringSchedulingIgnoredDuringExecution"][0];
        for selector in [
            &set["selector"],
            &budget["selector"],
            &apart["labelSelector"],
        ] {
            assert_eq!(release.selected(&selector["matchLabels"]), [name]);
        }
        assert_eq!(budget["maxUnavailable"], 1);
    }
    let behind =
        |name| release.selected(&release.named("Service", name).unwrap()["spec"]["selector"]);
    assert_eq!(behind("kvd"), ["kvd-shard0"]);
    assert_eq!(behind("kvd-peers"), ["kvd-shard0", "kvd-shard1"]);
    for object in release.all("StatefulSet").chain(release.all("Job")) {
        let pod = &object["spec"]["template"]["spec"];
        assert_eq!(pod["securityContext"]["runAsNonRoot"], true);
        assert!(pod["containers"][0]["resources"]["limits"]["memory"].is_string());
    }
    for (rollback, upgrade) in [
        ("pre-rollback", "pre-upgrade"),
        ("post-rollback", "post-upgrade"),
    ] {
        assert!(release.hooks(rollback).eq(release.hooks(upgrade)));
    }
}

#[test]
fn values_stay_text() {
    let _shared = shared();
    let odd = "$(POD) $$ 'a' \"b\" \\ # c: {{ d }}\n- e";
    let release = Release::new(&json!({
        "image": { "tag": "1.10" },
        "auth": { "secret": "123", "aclFileKey": "true" },
        "settings": {
            "sentinel-name": odd, "maxmemory": 4_000_000_000_u64, "auto-compact": false,
            "backend-opt": ["a=1", "b=2"],
        },
        "env": { "NO": odd },
    }));
    let pod = &release.all("StatefulSet").next().unwrap()["spec"]["template"]["spec"];
    let container = &pod["containers"][0];
    let variables = BTreeMap::from([("POD".to_owned(), "pod".to_owned())]);
    let seen = |value: &Value| expand(string(value), &variables);
    let args = Vec::from_iter(items(&container["args"]).iter().map(seen));
    let name = format!("--sentinel-name={odd}");
    for arg in [
        name.as_str(),
        "--maxmemory=4000000000",
        "--auto-compact=no",
        "--backend-opt=a=1",
        "--backend-opt=b=2",
    ] {
        assert!(args.iter().any(|it| it == arg), "{arg} in {args:?}");
    }
    let variable = items(&container["env"]).last().unwrap();
    assert_eq!(variable["name"], "NO");
    assert_eq!(seen(&variable["value"]), odd);
    assert_eq!(container["image"], "kvd:1.10");
    let secret = &pod["volumes"][1]["secret"];
    assert_eq!(secret["secretName"], "123");
    assert_eq!(secret["items"][2]["key"], "true");
}

#[test]
fn mistaken_values_are_refused() {
    let _shared = shared();
    for (values, part) in [
        (json!({ "shards": 0 }), "shards"),
        (json!({ "replicas": 3 }), "replicas"),
        (json!({ "image": { "tag": 1.1 } }), "tag"),
        (json!({ "resources": { "limits": null } }), "limits"),
        (json!({ "rebalance": { "rate": "1mb --force" } }), "rate"),
        (
            json!({ "rebalance": { "weights": { "shard1": 2 } } }),
            "names shard1",
        ),
        (json!({ "archive": { "location": "/data" } }), "location"),
        (
            json!({ "archive": { "location": "s3://b", "claim": "c" } }),
            "either",
        ),
        (json!({ "archive": { "secret": "s" } }), "needs archive"),
        (json!({ "tls": { "authClients": true } }), "needs tls"),
        (json!({ "settings": { "requirepass": "x" } }), "conflicts"),
        (json!({ "env": { "KVD_ADDR": "x" } }), "conflicts"),
    ] {
        let refusal = refusal(&values);
        assert!(refusal.contains(part), "{values}: {refusal}");
    }
}
