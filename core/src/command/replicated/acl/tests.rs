use proptest::prelude::*;

use super::users::{decode_user, encode_user};
use super::*;
use crate::command::test_client::words;

#[test]
fn credentials_are_redacted() {
    for line in [
        "AUTH u secret",
        "auth a b secret",
        "HELLO 3 AUTH u secret",
        "ACL setuser u >secret",
        "ACL DRYRUN u ONCE t 1 AUTH secret",
        "CONFIG SET timeout 0 RequirePass secret",
        "MIGRATE h 1 k 0 5 AUTH2 u secret",
    ] {
        assert!(!redacted(&words(line)).contains(&&b"secret"[..]), "{line}");
    }
    assert_eq!(redacted(&words("SET auth 1")), words("SET auth 1"));
}

#[test]
fn neither_an_error_nor_the_logged_command_holds_a_password() {
    for rule in [
        ">secret",
        "<secret",
        "(>secret)",
        "(>secret",
        "on >secret",
        "+get <secret",
    ] {
        let text = match Change::set(b"default", &[rule.as_bytes()]) {
            Ok(change) => printable(&change.logged(Some("secret"), false).concat()),
            Err(error) => format!("{error:?}"),
        };
        assert!(!text.contains("secret"), "{text}");
    }
}

#[test]
fn an_oversized_request_is_refused() {
    assert!(Change::set(b"u", &vec![&b"~a"[..]; 100_000]).is_err());
}

const RULES: &str = "on reset nopass +@all -@all +@read -@slow +@connection -@connection +get -get \
    +get|a +select|0 -select +client -client +client|id -client|id ~* %R~* %W~* ~a ~a) %W~b ~ &a &* \
    resetkeys (+get\t~a)) () (%RW~*\n~b)";

proptest! {
    #[test]
    fn a_stored_or_listed_user_keeps_its_permissions(
        rules in prop::collection::vec(prop::sample::select(words(RULES)), 0..12),
    ) {
        let mut user = User::default();
        for rule in rules {
            // Some combinations are refused.
            let _ = user.apply(rule);
        }
        let stored = decode_user(&encode_user(&user)).unwrap();
        prop_assert_eq!(stored.rules(), user.rules());
        let Reply::Bulk(line) = user.line(b"u", Redis::V7_0) else { unreachable!() };
        // As in Redis, a pattern that ends in a parenthesis ends a selector that spans arguments.
        let line = printable(&line).replace("~a)", "~z");
        let Ok(Change::Set { rules, .. }) = Change::set(b"u", &words(&line)[2..]) else {
            panic!("{line}");
        };
        let mut listed = User::default();
        rules.iter().try_for_each(|rule| listed.apply(rule)).unwrap();
        for request in ["GET a", "GET b", "SET b 1", "SELECT 0", "CLIENT ID", "CLIENT LIST"] {
            let args = words(request);
            prop_assert_eq!(dry_run(b"u", &stored, &args, Redis::NEWEST), dry_run(b"u", &user, &args, Redis::NEWEST));
            prop_assert_eq!(dry_run(b"u", &listed, &args, Redis::NEWEST), dry_run(b"u", &user, &args, Redis::NEWEST));
        }
    }
}

fn declared(rules: &str, is_from_server: bool) -> Result<Declared, String> {
    let reading = Reading {
        all_channels: false,
        is_from_server,
    };
    Declared::parse(b"u", &words(rules), reading)
}

#[test]
fn database_rules_pass_only_if_they_allow_all_and_are_never_logged() {
    for rules in ["alldbs", "db=1 ALLDBS", "resetdbs reset", "(+get alldbs)"] {
        let logged = Change::set(b"u", &words(rules))
            .unwrap()
            .logged(None, false);
        assert!(
            !printable(&logged.concat()).to_lowercase().contains("db"),
            "{rules}"
        );
    }
    for rules in ["db=0", "alldbs resetdbs", "(+get db=1) alldbs"] {
        assert!(Change::set(b"u", &words(rules)).is_err(), "{rules}");
        assert!(declared(rules, true).unwrap_err().contains("databases"));
    }
}

#[test]
fn a_declaration_loses_only_rules_for_foreign_commands() {
    let user = declared("on ~* -vadd -@bloom +ts.get +get (~a +bf.add +set)", false).unwrap();
    assert!(user.warning().unwrap().ends_with("+bf.add +ts.get"));
    assert!(user.rules().contains(&b"-vadd".to_vec()));
    assert_eq!(
        dry_run(b"u", &user.user, &words("SET a 1"), Redis::NEWEST),
        Reply::Ok
    );
    assert!(declared("+@all -flushal", false).is_err());
    assert!(declared("+@all -future", true).unwrap().warning().is_some());
    assert!(declared("on <absent", false).is_err());
}
