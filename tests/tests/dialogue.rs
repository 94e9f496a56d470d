//! Requests and expected replies as short texts.

use kvd::resp::Reply;
use kvd_tests::Client;

/// Several requests or replies are separated by `; `.
pub(crate) trait Dialogue {
    /// Sends inline requests as one pipeline.
    fn say(&mut self, requests: &str);
    /// Asserts the next replies. An error is given by its prefix.
    fn hears(&mut self, replies: &str);

    #[track_caller]
    fn asks(&mut self, requests: &str, replies: &str) {
        self.say(requests);
        self.hears(replies);
    }
}

impl Dialogue for Client {
    fn say(&mut self, requests: &str) {
        let lines = requests.replace("; ", "\r\n") + "\r\n";
        self.send_raw(lines.as_bytes()).unwrap();
    }

    #[track_caller]
    fn hears(&mut self, replies: &str) {
        for (n, expected) in replies.split("; ").enumerate() {
            let reply = self.receive().expect(replies);
            assert_eq!(shown(&reply), expected, "reply {n} of {replies}: {reply:?}");
        }
    }
}

pub(crate) fn shown(reply: &Reply) -> String {
    match reply {
        Reply::Ok => "OK".to_owned(),
        Reply::Simple(text) => text.to_string(),
        Reply::Error(_) => format!("-{}", reply.error_prefix().unwrap()),
        Reply::Int(number) => number.to_string(),
        Reply::Bulk(bytes) => String::from_utf8_lossy(bytes).into_owned(),
        Reply::Null => "nil".to_owned(),
        Reply::NullArray => "*nil".to_owned(),
        Reply::Array(items) | Reply::Push(items) => format!(
            "[{}]",
            items.iter().map(shown).collect::<Vec<_>>().join(" ")
        ),
        other => format!("{other:?}"),
    }
}
