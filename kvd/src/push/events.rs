//! Keyspace notifications and the `notify-keyspace-events` setting.

use std::fmt;
use std::str::FromStr;

use bytes::Bytes;
use kvd_core::keyspace::Db;
use kvd_core::pubsub::Message;

/// The enabled event classes and channels, one letter each.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Events(u16);

/// All letters in display order. `d` is for modules' types.
const LETTERS: &str = "g$lshzxetdnKEm";

/// The alias `A`: the classes before `n`.
const ALL: u16 = bit(b'n') - 1;

/// Publish the event's name on the key's channel.
const BY_KEY: u16 = bit(b'K');
/// Publish the key on the event's channel.
const BY_EVENT: u16 = bit(b'E');
const MISS: u16 = bit(b'm');

const fn bit(letter: u8) -> u16 {
    let mut position = 0;
    while LETTERS.as_bytes()[position] != letter {
        position += 1;
    }
    1 << position
}

/// The letter of an event's class.
fn class(name: &str) -> u8 {
    match name.as_bytes() {
        b"set" | b"setrange" | b"setbit" | b"append" | b"incrby" | b"incrbyfloat" | b"pfadd" => {
            b'$'
        }
        b"expired" => b'x',
        b"evicted" => b'e',
        b"new" => b'n',
        b"keymiss" => b'm',
        b"rpush" | b"rpop" | b"sortstore" => b'l',
        b"georadiusstore" | b"geosearchstore" => b'z',
        _ if name.starts_with("json.") => b'd',
        [b'x', ..] => b't',
        // Like commands, the other events of a type start with its letter.
        [letter @ (b'l' | b's' | b'h' | b'z'), ..] => *letter,
        _ => b'g',
    }
}

impl Events {
    pub(super) fn from_bits(bits: u16) -> Self {
        Events(bits)
    }

    pub(super) fn bits(self) -> u16 {
        self.0
    }

    /// Whether any notification is enabled.
    pub fn any(self) -> bool {
        self.0 & !(BY_KEY | BY_EVENT) != 0 && self.0 & (BY_KEY | BY_EVENT) != 0
    }

    pub(crate) fn has_misses(self) -> bool {
        self.0 & MISS != 0
    }

    /// The messages to publish for an event, given by its Redis name.
    pub(super) fn messages(
        self,
        db: Db,
        name: &'static str,
        key: &Bytes,
    ) -> impl Iterator<Item = Message> + use<> {
        let class = bit(class(name));
        let message = |form: u16, prefix: &str, whose: &[u8], payload: Bytes| {
            (self.0 & class != 0 && self.0 & form != 0).then(|| Message {
                shard: false,
                channel: [format!("__{prefix}@{db}__:").as_bytes(), whose]
                    .concat()
                    .into(),
                payload,
            })
        };
        let by_key = message(BY_KEY, "keyspace", key, name.into());
        let by_event = message(BY_EVENT, "keyevent", name.as_bytes(), key.clone());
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
            ("mEng", "gnEm"),
            ("g$lshzxetdK", "AK"),
            ("g$xEK", "g$xKE"),
            ("", ""),
        ] {
            assert_eq!(given.parse::<Events>().unwrap().to_string(), shown);
        }
        assert!("Q".parse::<Events>().is_err());
    }

    #[test]
    fn events_publish_on_the_configured_channels() {
        let told = |events: &str, name| {
            let events: Events = events.parse().unwrap();
            let messages = events.messages(Db::FIRST, name, &Bytes::from_static(b"k"));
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
