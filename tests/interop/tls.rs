//! TLS with OpenSSL's certificates, redis-cli and redis-py.

use std::fs;
use std::path::Path;
use std::process::Command;

use kvd::resp::Reply;
use kvd_tests::{Node, join, repository, shared, text};

use crate::programs::client_script;

/// Runs a script in `dir`, and returns all that it prints.
#[track_caller]
fn shell(dir: &Path, script: &str) -> String {
    let output = Command::new("bash")
        .args(["-ec", script])
        .current_dir(dir)
        .output()
        .unwrap();
    assert!(output.status.success(), "{script}: {output:?}");
    String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned()
}

/// Runs the first example of docs/operate/tls.md.
fn create_certificates(dir: &Path) {
    let page = fs::read_to_string(repository().join("docs/operate/tls.md")).unwrap();
    shell(
        dir,
        page.split("```")
            .nth(1)
            .unwrap()
            .strip_prefix("sh")
            .unwrap(),
    );
}

fn node(dir: &Path, name: &str) -> Node {
    let node = Node::new(dir, name, "redb").with_tls();
    for (file, role) in [
        ("node.crt", "cert"),
        ("node.key", "key"),
        ("ca.crt", "ca-cert"),
    ] {
        fs::copy(dir.join(file), node.tls_file(role)).unwrap();
    }
    node.with(&["--tls-auth-clients", "yes", "--tls-raft", "require"])
}

#[test]
fn redis_cli_and_redis_py_work_with_the_documented_certificates() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let dir = temp.path();
    create_certificates(dir);
    let mut nodes = [node(dir, "node0"), node(dir, "node1")];
    join(&mut nodes);
    let addr = nodes[1].tls_addr();
    let port = addr.rsplit_once(':').unwrap().1;
    let cli =
        format!("redis-cli --tls --cacert ca.crt --cert client.crt --key client.key -p {port}");
    let printed = shell(
        dir,
        &format!("printf 'ASKING\nSET k v\nGET k\n' | {cli} -c"),
    );
    assert!(printed.ends_with("OK\nv\n"), "{printed}");
    let python = client_script("redis_py_tls.py")
        .arg(port)
        .current_dir(dir)
        .output()
        .unwrap();
    assert!(python.status.success(), "{python:?}");
}

#[test]
fn self_signed_certificates_work_with_every_key_format() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let dir = temp.path();
    create_certificates(dir);
    let mut node = node(dir, "node0");
    node.start();
    let (cert, key) = (dir.join("own.crt"), dir.join("own.key"));
    let (cert, key, url) = (text(&cert), text(&key), node.preferred_addr());
    for generate in [
        "genrsa -traditional 2048",
        "ecparam -name prime256v1 -genkey",
        "ecparam -name secp384r1 -genkey",
        "genpkey -algorithm ed25519",
    ] {
        shell(dir, &format!("openssl {generate} >own.key"));
        shell(
            dir,
            "openssl req -x509 -key own.key -subj /CN=localhost -out own.crt",
        );
        let set = [
            ["CONFIG", "SET"],
            ["tls-cert-file", cert],
            ["tls-key-file", key],
            ["tls-ca-cert-file", cert],
        ];
        assert_eq!(node.client().call(set.as_flattened()), Reply::Ok);
        let ping = format!("redis-cli -u {url} --cacert own.crt --cert own.crt --key own.key PING");
        assert_eq!(shell(dir, &ping), "PONG\n", "{generate}");
    }
}

/// OpenSSL before 3.2 issues these as X.509 version 1.
#[test]
fn client_certificates_without_extensions_are_verified() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let dir = temp.path();
    create_certificates(dir);
    let mut node = node(dir, "node0");
    node.start();
    shell(
        dir,
        "openssl req -new -newkey rsa:2048 -nodes -subj /CN=app -keyout app.key -out app.csr",
    );
    shell(
        dir,
        "openssl req -x509 -key client.key -subj /CN=kvd-ca -out same-name.crt",
    );
    for (issuer, accepted) in [
        ("-CA ca.crt -CAkey ca.key", true),
        ("-CA ca.crt -CAkey ca.key -days -1", false),
        ("-CA ca.crt -CAkey ca.key -sha1", false),
        ("-CA same-name.crt -CAkey client.key", false),
        ("-CA node.crt -CAkey node.key", false),
    ] {
        shell(
            dir,
            &format!("openssl x509 -req -in app.csr {issuer} -out app.crt"),
        );
        for version in ["-tls1_2", "-tls1_3"] {
            let ping = format!(
                "printf 'PING\nQUIT\n' | openssl s_client -quiet {version} -connect {} \
                 -cipher DEFAULT:@SECLEVEL=0 -CAfile ca.crt -cert app.crt -key app.key || true",
                node.tls_addr()
            );
            let printed = shell(dir, &ping);
            let expected = if accepted { "+PONG" } else { "alert" };
            assert!(printed.contains(expected), "{issuer} {version}: {printed}");
        }
    }
}
