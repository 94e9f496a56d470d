//! Tells a store's refusal to change a locked object from its other refusals.
//!
//! Some stores have a code for it. Others, Amazon's among them, answer `AccessDenied` and explain
//! that in words. An answer also quotes the names of buckets, objects, users and policies, which
//! must not count.

const CODES: [&str; 6] = [
    "FileImmutable",
    "ObjectLocked",
    "ObjectLockedByBucketPolicy",
    "ObjectUnderActiveHold",
    "RetentionPolicyNotMet",
    "RetentionRuleViolation",
];

/// Each has a space, which no name of a bucket, a user or a policy has.
const PHRASES: [&str; 9] = [
    "object lock",
    "object is locked",
    "worm protected",
    "legal hold",
    "retention policy",
    "retention period",
    "retention rule",
    "object retention",
    "under retention",
];

/// `answer` is `STATUS: CODE: MESSAGE`. `prefix` is the archive's folder in the bucket.
pub(super) fn is_locked(answer: &str, prefix: &str) -> bool {
    if answer.split(": ").any(|field| CODES.contains(&field)) {
        return true;
    }
    let mut text = answer.to_owned();
    if prefix.contains(char::is_whitespace) {
        text = text.replace(&format!("{prefix}/"), "/");
    }
    let words = text.split_whitespace();
    let words: Vec<_> = words
        .map(|it| it.trim_end_matches(['.', ',', ';', ':']))
        .collect();
    let text = format!(" {} ", words.join(" ").to_ascii_lowercase());
    (PHRASES.iter()).any(|phrase| text.contains(&format!(" {phrase} ")))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn locks(code: &str, message: &str) -> bool {
        let answer = format!("403 Forbidden: {code}: {message}");
        is_locked(&answer, "a legal hold db")
    }

    #[test]
    fn a_code_or_an_explanation_shows_a_lock() {
        assert!(locks("ObjectLockedByBucketPolicy", ""));
        assert!(locks("AccessDenied", "object protected by Object Lock."));
        assert!(locks(
            "InvalidRequest",
            "Object is WORM protected and cannot be overwritten"
        ));
    }

    #[test]
    fn no_name_shows_a_lock() {
        for message in [
            "Access Denied",
            "user/objectlock may not delete in retention",
            "denied by the long-retention policy",
            "denied on arn:aws:s3:::retention/a legal hold db/1",
        ] {
            assert!(!locks("AccessDenied", message), "{message}");
        }
    }
}
