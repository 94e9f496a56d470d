//! The archive's S3 client against slow, strict and talkative stores, with its limits scaled down.

use std::io::{self, Read as _};
use std::time::Duration;

use kvd::archive::{Bucket, BucketLimits, Objects as _};
use kvd_tests::s3::{BUCKET, S3};
use kvd_tests::tls::Authority;
use kvd_tests::{alone, shared, text, until};

fn open(s3: &S3, limits: BucketLimits, variables: &[(&str, &str)]) -> io::Result<Bucket> {
    let mut all = s3.variables();
    all.extend(
        variables
            .iter()
            .map(|&(name, value)| (name.into(), value.into())),
    );
    Bucket::open(BUCKET, "db", &all, limits)
}

fn impatient(stall_ms: u64) -> BucketLimits {
    BucketLimits {
        stall: Duration::from_millis(stall_ms),
        drain_bytes_per_second: 8 << 20,
        ..BucketLimits::default()
    }
}

fn data(bytes: usize) -> Vec<u8> {
    let mut data = Vec::from_iter(0..251).repeat(bytes / 251 + 1);
    data.truncate(bytes);
    data
}

fn put(bucket: &Bucket, path: &str, bytes: &[u8]) -> io::Result<()> {
    bucket.write(path, &mut |out| out.write_all(bytes))
}

fn get(bucket: &Bucket, path: &str) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    bucket.read(path)?.read_to_end(&mut bytes).map(|_| bytes)
}

#[test]
fn a_transfer_that_makes_progress_may_take_any_time() {
    // The client's limits run on real time, so the store must keep its pace.
    let _alone = alone();
    let s3 = S3::start(None);
    let (bucket, object) = (open(&s3, impatient(1500), &[]).unwrap(), data(8 << 20));
    // Each takes longer than the stall and the allowance for buffers together.
    s3.state().bytes_per_second = Some(3 << 20);
    s3.state()
        .objects
        .insert("db/log/down".into(), object.clone());
    std::thread::scope(|scope| {
        scope.spawn(|| assert!(get(&bucket, "log/down").unwrap() == object));
        put(&bucket, "log/up", &object).unwrap();
    });
    assert!(s3.state().objects["db/log/up"] == object);
}

#[test]
fn uploads_learn_to_wait_for_a_slow_link_behind_a_buffer() {
    let _shared = shared();
    let s3 = S3::start(None);
    let limits = BucketLimits {
        drain_bytes_per_second: 1 << 20,
        ..impatient(100)
    };
    let (bucket, object) = (open(&s3, limits, &[]).unwrap(), data(100 << 10));
    s3.state().bytes_per_second = Some(200 << 10);
    s3.state().buffers = true;
    until("an upload succeeds", || {
        put(&bucket, "log/a", &object).is_ok()
    });
}

#[test]
fn a_stalled_request_fails() {
    let _shared = shared();
    let s3 = S3::start(None);
    let bucket = open(&s3, impatient(100), &[]).unwrap();
    s3.state().objects.insert("db/log/a".into(), data(10));
    s3.state().silent_after = Some(0);
    let mut errors = vec![get(&bucket, "log/a").unwrap_err()];
    s3.state().hangs = true;
    errors.push(put(&bucket, "log/b", &data(1000)).unwrap_err());
    errors.push(bucket.folders().unwrap_err());
    for error in errors {
        assert!(error.to_string().contains("no progress"), "{error}");
    }
}

#[test]
fn a_download_continues_where_it_has_stalled() {
    // The client's limits run on real time, so the store must keep its pace.
    let _alone = alone();
    let s3 = S3::start(None);
    let bucket = open(&s3, impatient(300), &[]).unwrap();
    s3.state().objects.insert("db/log/a".into(), data(450));
    s3.state().silent_after = Some(100);
    assert_eq!(get(&bucket, "log/a").unwrap(), data(450));
}

#[test]
fn parts_are_equal_and_few_enough_for_any_size() {
    let _shared = shared();
    let s3 = S3::start(None);
    let limits = BucketLimits {
        part_bytes: 1000,
        parts_max: 10,
        ..BucketLimits::default()
    };
    let bucket = open(&s3, limits, &[]).unwrap();
    for bytes in [1, 1000, 1001, 2000, 10_000, 10_001, 123_456] {
        let (path, object) = (format!("base/{bytes}"), data(bytes));
        // Framing adds to the size that the writer knows.
        let known = (bytes - bytes / 100) as u64;
        let written = bucket.write_sized(&path, known, &mut |out| out.write_all(&object));
        written.unwrap();
        assert!(
            s3.state().objects[&format!("db/{path}")] == object,
            "{bytes}"
        );
    }
    assert_eq!(get(&bucket, "base/10001").unwrap(), data(10_001));
    let error = put(&bucket, "base/unsized", &data(10_001)).unwrap_err();
    assert!(error.to_string().contains("more than 10 parts"), "{error}");
    assert!(s3.state().uploads.is_empty());
}

#[test]
fn objects_are_deleted_without_bulk_delete_once_they_are_unlocked() {
    let _shared = shared();
    let s3 = S3::start(None);
    let bucket = open(&s3, BucketLimits::default(), &[]).unwrap();
    let paths = ["base/1", "base/2", "log/missing", "log/1"].map(String::from);
    for path in ["base/1", "base/2", "log/1"] {
        put(&bucket, path, b"x").unwrap();
    }
    let protect = |why| s3.state().protected.insert("db/base/2".into(), why);
    protect("Access Denied because object protected by object lock.");
    bucket.delete(&paths).unwrap();
    assert!(s3.state().objects.keys().eq(["db/base/2"]));
    put(&bucket, "base/2", b"x").unwrap();
    for denial in [
        "Access Denied",
        "not authorized to perform: s3:DeleteObject on arn:aws:s3:::long-retention/db/base/2",
    ] {
        protect(denial);
        let error = bucket.delete(&paths).unwrap_err();
        assert!(error.to_string().contains("AccessDenied"), "{error}");
        put(&bucket, "base/2", b"x").unwrap_err();
    }
    s3.state().protected.clear();
    bucket.delete(&paths).unwrap();
    assert!(s3.state().objects.is_empty());
}

#[test]
fn a_ca_bundle_admits_its_servers_and_no_others() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let file = temp.path().join("ca.pem");
    let list = |s3: &S3| {
        open(
            s3,
            BucketLimits::default(),
            &[("AWS_CA_BUNDLE", text(&file))],
        )?
        .folders()
    };
    let ca = Authority::new("private CA");
    let self_signed = Authority::self_signed("store", |params| {
        params.subject_alt_names = vec![rcgen::SanType::IpAddress([127, 0, 0, 1].into())];
    });
    let servers = [ca.server(), self_signed.identity()].map(|it| S3::start(Some(&it)));
    assert!(
        list(&servers[0])
            .unwrap_err()
            .to_string()
            .contains("AWS_CA_BUNDLE")
    );
    std::fs::write(&file, ca.pem()).unwrap();
    list(&servers[0]).unwrap();
    let error = list(&servers[1]).unwrap_err();
    assert!(error.to_string().contains("certificate"), "{error}");
    std::fs::write(&file, ca.pem() + &self_signed.pem()).unwrap();
    list(&servers[1]).unwrap();
}

#[test]
fn every_form_of_a_secret_is_redacted() {
    let _shared = shared();
    let s3 = S3::start(None);
    let variables = [
        ("AWS_SECRET_ACCESS_KEY", "wJal/rXU+tn&FE<MI=K7"),
        ("HTTPS_PROXY", "http://me:p%40ss@127.0.0.1"),
    ];
    let bucket = open(&s3, BucketLimits::default(), &variables).unwrap();
    for form in [
        "wJal/rXU+tn&FE<MI=K7",
        "wJal%2FrXU%2Btn%26FE%3CMI%3DK7",
        "wJal%252frXU%252btn%2526FE%253cMI%253dK7",
        "wJal&#47;rXU&#x2B;tn&amp;FE&lt;MI=K7",
        r"wJal\/rXU tn\u0026FE\u003cMI=K7",
        "wJal/rXU+tn",
        "p@ss",
        "p%40ss",
    ] {
        s3.state().refusal = Some(("Bad", format!("é '{form}' is no p@ssword")));
        let error = bucket.folders().unwrap_err().to_string();
        assert!(
            error.ends_with("Bad: é '[redacted]' is no p@ssword"),
            "{error}"
        );
    }
    let error = open(&s3, impatient(1), &[("AWS_SESSION_TOKEN", "token\n")]).err();
    assert!(error.unwrap().to_string().contains("line break"));
}
