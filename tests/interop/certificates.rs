//! The certificates that OpenSSL and cert-manager produce, against kvd and redis-server. What Redis
//! accepts, kvd accepts or refuses with the true cause; what Redis refuses, kvd refuses.

use std::path::Path;
use std::process::{Child, Command, Stdio};

use kvd::resp::Reply;
use kvd_tests::{Client, Node, free_port, kvd, shared, text, until};

/// Shell functions. `key` is one of these kinds, `ca` makes a root and `sign` a certificate.
const TOOLS: &str = r#"
key() {
    case $2 in
    rsa:*) openssl genrsa -out $1.key ${2#rsa:} ;;
    P-* | secp*) openssl genpkey -algorithm ec -pkeyopt ec_paramgen_curve:$2 -out $1.key ;;
    *) openssl genpkey -algorithm $2 -out $1.key ;;
    esac
}
ca() { key ca $1; shift; openssl req -x509 -key ca.key -subj /CN=ca -out ca.crt "$@"; }
sign() {
    name=$1 issuer=$2 extensions=$3; shift 3
    [ -e $name.key ] || key $name P-256
    printf "$extensions" >extensions
    openssl req -new -key $name.key -subj "${SUBJECT:-/CN=$name}" |
        openssl x509 -req -CA $issuer.crt -CAkey $issuer.key ${extensions:+-extfile extensions} \
            -out $name.crt "$@"
}
SAN='subjectAltName=DNS:redis.internal,IP:127.0.0.1\n'
MIDDLE='basicConstraints=critical,CA:TRUE\nkeyUsage=keyCertSign\n'
"#;

/// What kvd does with `leaf.crt`, `leaf.key` and `ca.crt`.
#[derive(Debug, Clone, Copy)]
enum Expected {
    Works,
    /// It verifies the certificate, but cannot load its key.
    UnusableKey(&'static str),
    /// Redis accepts it, but kvd names this cause.
    Unsupported(&'static str),
    /// Redis refuses it too.
    Invalid(&'static str),
}

use Expected::{Invalid, Unsupported, UnusableKey, Works};

#[rustfmt::skip]
const CASES: &[(&str, Expected)] = &[
    ("ca rsa:2048; key leaf rsa:2048; sign leaf ca $SAN", Works),
    ("ca rsa:2048 -sha512; sign leaf ca $SAN -sha512", Works),
    ("ca P-256 -sha512; sign leaf ca $SAN -sha512", Works),
    ("ca P-384 -sha512; key leaf P-384; sign leaf ca $SAN -sha512", Works),
    ("ca P-521; sign leaf ca $SAN -sha256", Works),
    ("ca P-521; sign leaf ca $SAN -sha384", Works),
    ("ca P-521; key leaf P-521; sign leaf ca $SAN -sha512", Works),
    ("ca ed25519; key leaf ed25519; sign leaf ca $SAN", Works),
    ("ca rsa:2048; sign leaf ca $SAN -sigopt rsa_padding_mode:pss -sigopt rsa_pss_saltlen:digest", Works),
    // A root's own signature is never checked.
    ("ca rsa:2048 -sha1; sign leaf ca $SAN", Works),
    ("ca P-256; sign middle ca $MIDDLE -sha512; sign leaf middle $SAN; cat middle.crt >>leaf.crt", Works),
    // As from cert-manager: no subject, a long serial number and no extendedKeyUsage.
    ("ca P-256; SUBJECT=/ sign leaf ca 'subjectAltName=critical,DNS:redis.internal\\n\
      keyUsage=critical,digitalSignature,keyEncipherment\\nbasicConstraints=critical,CA:FALSE' \
      -set_serial 0xffffffffffffffffffffffffffffffff", Works),
    ("ca P-256; sign leaf ca subjectAltName=DNS:*.other.internal,DNS:REDIS.internal,DNS:a_b", Works),
    // As from Java: the key lacks its public half.
    ("ca P-256; sign leaf ca $SAN; openssl ec -in leaf.key -no_public -out bare; mv bare leaf.key", Works),
    // `req -x509 -CA` marks its output as a CA, and `x509 -req` issues version 1 before 3.2.
    ("ca P-256; key leaf P-256; openssl req -x509 -key leaf.key -subj /CN=leaf -CA ca.crt \
      -CAkey ca.key -addext subjectAltName=DNS:redis.internal -out leaf.crt", Works),
    ("ca P-256; SUBJECT=/CN=redis.internal sign leaf ca ''", Works),
    ("ca P-256; SUBJECT=/CN=redis.internal sign leaf ca keyUsage=digitalSignature", Works),
    ("ca P-256; openssl genrsa -3 -out leaf.key 2048; sign leaf ca $SAN", UnusableKey("exponent 65537")),
    ("ca P-256; openssl genrsa -primes 4 -out leaf.key 4608; sign leaf ca $SAN", UnusableKey("RSA of 4608 bits")),
    ("ca P-256; key leaf rsa:2560; sign leaf ca $SAN", UnusableKey("RSA of 2560 bits")),
    ("ca ed448; sign leaf ca $SAN", Unsupported("a CA with an unsupported key: Ed448")),
    ("ca secp256k1; sign leaf ca $SAN", Unsupported("the curve secp256k1")),
    ("ca P-256; sign leaf ca $SAN -sha224", Unsupported("ecdsa-with-SHA224")),
    ("ca rsa:2048; sign leaf ca $SAN -sigopt rsa_padding_mode:pss -sigopt rsa_pss_saltlen:max", Unsupported("salt")),
    ("ca P-256; sign middle ca $MIDDLE; sign leaf middle $SAN'basicConstraints=CA:TRUE'; cat middle.crt >>leaf.crt",
     Unsupported("its direct issuer must be in the CA file")),
    ("ca P-256; sign leaf ca $SAN -sha1", Invalid("ECDSA with SHA-1")),
    ("ca rsa:1024; sign leaf ca $SAN", Invalid("RSA of 1024 bits")),
    ("ca P-256; sign middle ca $MIDDLE; sign leaf middle $SAN", Invalid("without its intermediate CA")),
    ("ca P-256; sign middle ca $MIDDLE -days -1; sign leaf middle $SAN; cat middle.crt >>leaf.crt",
     Invalid("a CA that expired")),
    ("ca P-256; sign middle ca $SAN; sign leaf middle $SAN; cat middle.crt >>leaf.crt", Invalid("lacks CA:TRUE")),
    ("ca P-256; sign leaf ca $SAN'1.2.3.4=critical,ASN1:NULL'", Invalid("unknown critical extension")),
    ("ca P-256; sign leaf ca $SAN$MIDDLE'1.2.3.4=critical,ASN1:NULL'", Invalid("unknown critical extension")),
    ("ca P-256; sign leaf ca $SAN$MIDDLE'extendedKeyUsage=codeSigning'", Invalid("extendedKeyUsage")),
    // Another key under the trusted CA's name.
    ("ca P-521; sign leaf ca $SAN -sha512; ca P-521", Invalid("not signed by a trusted CA")),
    ("ca P-256; sign leaf ca $SAN$MIDDLE -sha512; ca P-256", Invalid("not signed by a trusted CA")),
];

fn shell(dir: &Path, script: &str) -> (bool, String) {
    let output = Command::new("bash")
        .args(["-fec", &format!("{TOOLS}{script}")])
        .current_dir(dir)
        .output()
        .unwrap();
    let printed = [output.stdout, output.stderr].concat();
    (
        output.status.success(),
        String::from_utf8_lossy(&printed).into_owned(),
    )
}

fn make(dir: &Path, script: &str) {
    std::fs::create_dir_all(dir).unwrap();
    let (made, printed) = shell(dir, script);
    assert!(made, "{script}: {printed}");
}

/// Whether OpenSSL's client, with these options, gets a reply.
fn pings(dir: &Path, addr: &str, options: &str) -> bool {
    let script =
        format!("printf 'PING\\nQUIT\\n' | openssl s_client -quiet -connect {addr} {options}");
    shell(dir, &script).1.contains("+PONG")
}

/// Sets the certificate and the CAs of a Redis or a node.
fn configure(client: &mut Client, identity: &Path, ca: &Path, verifies: &str) -> Reply {
    let files = [
        identity.join("leaf.crt"),
        identity.join("leaf.key"),
        ca.join("ca.crt"),
    ];
    let [cert, key, ca] = files.each_ref().map(|file| text(file));
    let set = [
        ["CONFIG", "SET"],
        ["tls-cert-file", cert],
        ["tls-key-file", key],
        ["tls-ca-cert-file", ca],
        ["tls-auth-clients", verifies],
    ];
    client.call(set.as_flattened())
}

/// A redis-server with a plain and a TLS port.
struct TlsRedis {
    process: Child,
    client: Client,
    tls_addr: String,
}

impl TlsRedis {
    fn start(dir: &Path) -> Self {
        let [port, tls_port] = [free_port(), free_port()].map(|port| port.to_string());
        let process = Command::new("redis-server")
            .args([
                "--port",
                &port,
                "--tls-port",
                &tls_port,
                "--bind",
                "127.0.0.1",
                "--save",
                "",
            ])
            .args(["--tls-cert-file", "leaf.crt", "--tls-key-file", "leaf.key"])
            .args([
                "--tls-auth-clients",
                "no",
                "--repl-diskless-sync-delay",
                "0",
            ])
            .current_dir(dir)
            .stdout(Stdio::null())
            .spawn()
            .unwrap();
        let addr = format!("127.0.0.1:{port}");
        until("redis listens", || Client::connect(&addr).is_ok());
        TlsRedis {
            process,
            client: Client::connect(&addr).unwrap(),
            tls_addr: format!("127.0.0.1:{tls_port}"),
        }
    }

    /// What `kvd import` prints if it cannot read this server.
    fn import_error(&self, node: &Node, ca: &Path, flags: &[&str]) -> Option<String> {
        let (url, ca) = (format!("rediss://{}", self.tls_addr), ca.join("ca.crt"));
        let import = [
            "import",
            &url,
            "--dry-run",
            "--addr",
            &node.addr(),
            "--source-tls-ca-cert-file",
            text(&ca),
        ];
        let output = kvd(&[&import, flags].concat());
        (!output.status.success()).then(|| String::from_utf8_lossy(&output.stderr).into_owned())
    }
}

impl Drop for TlsRedis {
    fn drop(&mut self) {
        // The process may have exited already.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

fn servers(root: &Path) -> (Node, TlsRedis) {
    make(root, "ca P-256; sign leaf ca $SAN");
    let node = Node::new(root, "node", "memory").with(&["--log-level=warn"]);
    let mut node = node.with_tls();
    node.start();
    (node, TlsRedis::start(root))
}

fn plain(node: &Node) -> Client {
    Client::connect(&node.addr()).unwrap()
}

#[test]
fn each_certificate_works_or_names_its_cause() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let root = temp.path();
    let (node, mut redis) = servers(root);
    for (n, (recipe, expected)) in CASES.iter().enumerate() {
        let dir = &root.join(n.to_string());
        make(dir, recipe);
        let cause = match expected {
            Works | UnusableKey(_) => None,
            Unsupported(cause) | Invalid(cause) => Some(*cause),
        };

        // As a client's certificate.
        let own = "-cert leaf.crt -cert_chain leaf.crt -key leaf.key -cipher DEFAULT:@SECLEVEL=0";
        assert_eq!(configure(&mut redis.client, root, dir, "yes"), Reply::Ok);
        assert_eq!(
            pings(dir, &redis.tls_addr, own),
            !matches!(expected, Invalid(_)),
            "Redis: {recipe}"
        );
        assert_eq!(configure(&mut plain(&node), root, dir, "yes"), Reply::Ok);
        for version in ["-tls1_2", "-tls1_3"] {
            let served = pings(dir, &node.tls_addr(), &format!("{own} {version}"));
            assert_eq!(
                served,
                cause.is_none(),
                "{recipe} {version}: {}",
                node.log()
            );
        }

        if let Some(cause) = cause {
            // The node limits the rate of its warnings.
            until(&format!("the node logs {cause:?}"), || {
                node.log().contains(cause) || pings(dir, &node.tls_addr(), own)
            });
        }

        // As the certificate of an import's source. Redis cannot serve the weakest ones.
        if configure(&mut redis.client, dir, dir, "no") == Reply::Ok
            && pings(dir, &redis.tls_addr, "")
        {
            let error =
                redis.import_error(&node, dir, &["--source-tls-server-name", "redis.internal"]);
            match (cause, error) {
                (None, None) => {}
                (Some(cause), Some(error)) if error.contains(cause) => {}
                (_, error) => panic!("{recipe}: {error:?}"),
            }
        } else {
            assert!(matches!(expected, Invalid(_)), "Redis: {recipe}");
        }

        // As the node's certificate, which only its clients verify.
        let loaded = configure(&mut plain(&node), dir, dir, "no");
        if let UnusableKey(cause) = expected {
            assert!(
                format!("{loaded:?}").contains(cause),
                "{recipe}: {loaded:?}"
            );
        } else if !matches!(expected, Invalid(_)) {
            for version in ["-tls1_2", "-tls1_3"] {
                let verifying = format!("-CAfile ca.crt -verify_return_error {version}");
                assert!(
                    pings(dir, &node.tls_addr(), &verifying),
                    "{recipe}: {loaded:?}"
                );
            }
        }
    }
}

#[test]
fn a_source_must_have_the_dialed_or_the_given_name() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let root = temp.path();
    let (node, mut redis) = servers(root);
    let mut check = |recipe: &str, name: Option<&str>, cause: Option<&str>| {
        make(root, recipe);
        assert_eq!(configure(&mut redis.client, root, root, "no"), Reply::Ok);
        let flags: Vec<&str> = name
            .iter()
            .flat_map(|name| ["--source-tls-server-name", name])
            .collect();
        let error = redis.import_error(&node, root, &flags);
        let fits = error
            .as_ref()
            .map(|error| error.contains(cause.unwrap_or("no error")));
        assert_eq!(fits, cause.map(|_| true), "{recipe}, {name:?}: {error:?}");
    };
    let tunnelled = "SUBJECT=/CN=other sign leaf ca subjectAltName=DNS:*.cache.internal";
    check(
        tunnelled,
        None,
        Some("but *.cache.internal; give its name with"),
    );
    check(tunnelled, Some("a.cache.internal"), None);
    check(
        tunnelled,
        Some("other"),
        Some("does not have other in subjectAltName"),
    );
    // A common name counts only when it is asked for.
    let nameless = "SUBJECT=/CN=127.0.0.1 sign leaf ca keyUsage=digitalSignature";
    check(nameless, None, Some("--source-tls-server-name"));
    check(
        nameless,
        Some("other"),
        Some("its common name is \"127.0.0.1\""),
    );
    check(
        "SUBJECT='/CN=My Redis' sign leaf ca ''",
        Some("My Redis"),
        None,
    );
    check(
        "sign leaf ca extendedKeyUsage=clientAuth",
        Some("leaf"),
        Some("extendedKeyUsage"),
    );
    // A common name must not get around a CA's name constraints.
    let limit = "'nameConstraints=critical,permitted;DNS:other.example'";
    let leaf = "SUBJECT=/CN=redis.internal sign leaf middle keyUsage=digitalSignature; \
        cat middle.crt >>leaf.crt";
    for (cas, cause) in [
        ("sign middle ca $MIDDLE".to_owned(), None),
        (
            format!("sign middle ca $MIDDLE{limit}"),
            Some("name constraints"),
        ),
        (
            format!("ca P-256 -addext {limit}; sign middle ca $MIDDLE"),
            Some("name constraints"),
        ),
    ] {
        check(&format!("{cas}; {leaf}"), Some("redis.internal"), cause);
    }
}

#[test]
fn each_server_name_works_or_is_named_as_the_cause() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let root = temp.path();
    let (node, redis) = servers(root);
    let served = |options: &str| {
        assert!(pings(root, &redis.tls_addr, options), "Redis: {options}");
        pings(root, &node.tls_addr(), options)
    };
    assert!(served("-noservername"));
    for name in [
        "localhost",
        "A.Example.",
        "my_redis",
        "redis-0.redis.svc",
        "127.0.0.1",
        "::1",
    ] {
        assert!(served(&format!("-servername {name}")), "{name}");
    }
    for name in ["localhost:6380", "[::1]"] {
        assert!(!served(&format!("-servername {name}")), "{name}");
    }
    until("the node names the cause", || {
        node.log().contains("server name (SNI)")
    });
    assert!(!served("-tls1_2 -cipher ECDHE-ECDSA-AES128-SHA256"));
    until("the node names the cause", || {
        node.log().contains("no cipher suite")
    });
}
