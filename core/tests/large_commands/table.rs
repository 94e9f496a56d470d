//! Reads `commands.txt`. The test on a real node uses this too.

const PAD_BYTES: usize = 250;

pub(crate) type Request = Vec<Vec<u8>>;

pub(crate) fn section(name: &str) -> impl Iterator<Item = &'static str> {
    let (_, text) = include_str!("commands.txt")
        .split_once(&format!("\n[{name}]\n"))
        .unwrap();
    let lines = text.lines().take_while(|line| !line.starts_with('['));
    lines.filter(|line| !line.is_empty() && !line.starts_with('#'))
}

/// The requests that create the keys, with `size` elements in a collection.
pub(crate) fn keys(size: usize) -> impl Iterator<Item = Request> {
    section("keys").flat_map(move |line| {
        let (count, line) = line
            .strip_prefix("fill ")
            .map_or((1, line), |rest| (size, rest));
        (0..count).map(move |n| request(&line.replace("{n}", &n.to_string()), size, &[]))
    })
}

/// `dump` is the reply to `DUMP zset`.
pub(crate) fn request(line: &str, size: usize, dump: &[u8]) -> Request {
    let list = |item: fn(usize) -> String| (0..size).map(item).collect::<Vec<_>>().join(",");
    let texts: [(&str, &dyn Fn() -> String); 5] = [
        ("{pad}", &|| "x".repeat(PAD_BYTES)),
        ("{half}", &|| (size / 2).to_string()),
        ("{words}", &|| list(|n| format!("w{n}"))),
        ("{objects}", &|| list(|n| format!(r#"{{"a":{n}}}"#))),
        ("{big}", &|| "x".repeat(size * PAD_BYTES)),
    ];
    let expand = |word: &str| {
        if word == "{dump}" {
            return dump.to_vec();
        }
        let used = texts.iter().filter(|(name, _)| word.contains(name));
        used.fold(word.to_owned(), |word, (name, text)| {
            word.replace(name, &text())
        })
        .into_bytes()
    };
    line.split(' ').map(expand).collect()
}
