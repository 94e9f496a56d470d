//! Keyspace notifications and the `notify-keyspace-events` setting.

use std::fmt;
use std::str::FromStr;

use bytes::Bytes;

use super::topics::Message;

/// The enabled event classes and channels, one letter each.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Events(u16);

/// All letters in display order. Classes of types other than strings are accepted but never fire.
const LETTERS: &str = "g$lshzxetdKE";

/// The alias `A`: every class, without `K` and `E`.
const ALL: u16 = (1 << 10) - 1;

const GENERIC: u16 = 1;
const STRING: u16 = 1 << 1;
const EXPIRED: u16 = 1 << 6;
/// `K`: publish the event's name on the key's channel.
const BY_KEY: u16 = 1 << 10;
/// `E`: publish the key on the event's channel.
const BY_EVENT: u16 = 1 << 11;

impl Events {
    pub(super) fn from_bits(bits: u16) -> Self {
        Events(bits)
    }

    pub(super) fn bits(self) -> u16 {
        self.0
    }

    /// Whether any notification is enabled.
    pub fn any(self) -> bool {
        self.0 & ALL != 0 && self.0 & (BY_KEY | BY_EVENT) != 0
    }

    /// The messages to publish for an event, given by its Redis name.
    pub(super) fn messages(
        self,
        name: &'static str,
        key: &Bytes,
    ) -> impl Iterator<Item = Message> + use<> {
        let class = match name {
            "set" | "append" | "incrby" | "incrbyfloat" | "setrange" => STRING,
            "expired" => EXPIRED,
            _ => GENERIC,
        };
        let message = |form: u16, prefix: &str, whose: &[u8], payload: Bytes| {
            (self.0 & class != 0 && self.0 & form != 0).then(|| Message {
                shard: false,
                channel: [prefix.as_bytes(), whose].concat().into(),
                payload,
            })
        };
        let by_key = message(BY_KEY, "__keyspace@0__:", key, name.into());
        let by_event = message(BY_EVENT, "__keyevent@0__:", name.as_bytes(), key.clone());
        by_key.into_iter().chain(by_event)
    }
}

impl FromStr for Events {
    type Err = &'static str;

    fn from_str(letters: &str) -> Result<Self, Self::Err> {
        let mut events = 0;
        for letter in letters.chars() {
            events |= match (letter, LETTERS.find(letter)) {
                ('A', _) => ALL,
                (_, Some(bit)) => 1 << bit,
                ('m' | 'n', None) => {
                    return Err("key-miss (m) and new-key (n) events are not supported");
                }
                (_, None) => return Err("Invalid event class character. Use 'Ag$lshzxeKEtmdn'."),
            };
        }
        Ok(Events(events))
    }
}

impl fmt::Display for Events {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let all = self.0 & ALL == ALL;
        if all {
            f.write_str("A")?;
        }
        for (bit, letter) in LETTERS.char_indices() {
            let bit = 1 << bit;
            if self.0 & bit != 0 && !(all && ALL & bit != 0) {
                write!(f, "{letter}")?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn letters_are_shown_as_redis_shows_them() {
        for (given, shown) in [
            ("KEA", "AKE"),
            ("xE", "xE"),
            ("g$lshzxetdK", "AK"),
            ("g$xEK", "g$xKE"),
            ("", ""),
        ] {
            assert_eq!(given.parse::<Events>().unwrap().to_string(), shown);
        }
        assert!("Q".parse::<Events>().is_err() && "KEAn".parse::<Events>().is_err());
    }

    #[test]
    fn an_event_is_told_in_the_forms_that_are_wanted() {
        let told = |events: &str, name| {
            let events: Events = events.parse().unwrap();
            let messages = events.messages(name, &Bytes::from_static(b"k"));
            let text = |bytes: Bytes| String::from_utf8(bytes.to_vec()).unwrap();
            let told = messages.map(|message| text(message.channel) + " " + &text(message.payload));
            told.collect::<Vec<_>>()
        };
        let both = ["__keyspace@0__:k set", "__keyevent@0__:set k"];
        assert_eq!(told("KEA", "set"), both);
        assert_eq!(told("E$", "set"), both[1..]);
        assert_eq!(told("Ex", "expired"), ["__keyevent@0__:expired k"]);
        assert_eq!(told("Exg", "set"), [""; 0]);
        assert!(!"A".parse::<Events>().unwrap().any() && !"K".parse::<Events>().unwrap().any());
    }
}
