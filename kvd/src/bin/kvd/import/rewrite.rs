//! Rewrites the forms of replicated commands that kvd does not accept. A server replicates a command only
//! if it took effect, so its conditions can be dropped. See also `command::replicated::ingest::replica`.

use kvd_core::level::REDIS_8_LEVEL;
use kvd_core::resp::number;

type Args<'a> = Vec<&'a [u8]>;

/// The commands with the same effect on keys, for a cluster at this feature level. `name` is in upper
/// case.
pub(super) fn rewrite<'a>(name: &[u8], args: &[&'a [u8]], level: u16) -> Vec<Args<'a>> {
    let has_producers = level >= REDIS_8_LEVEL;
    let rewritten = match (name, &args[1..]) {
        (b"PING" | b"REPLCONF" | b"PUBLISH" | b"SPUBLISH" | b"SCRIPT", _) => Some(Vec::new()),
        // It changes only the encoding of a HyperLogLog.
        (b"PFDEBUG", _) => Some(Vec::new()),
        (b"XCFGSET" | b"XIDMPRECORD", _) if !has_producers => Some(Vec::new()),
        (b"DELEX", [key, ..]) => Some(vec![vec![&b"DEL"[..], key]]),
        (b"SET", [_, _, _, ..]) => Some(vec![without_comparison(args)]),
        (b"HPEXPIREAT", _) => fields_last(args, 1).map(|args| vec![args]),
        (b"HSETEX", _) => fields_last(args, 2).map(|args| vec![args]),
        (b"XADD" | b"XTRIM", [key, rest @ ..]) => Some(add_and_trim(key, rest, has_producers)),
        // The internal names of the commands of search.
        ([b'_', b'F', b'T', b'.', ..], rest) => Some(vec![[&[&args[0][1..]][..], rest].concat()]),
        _ => None,
    };
    rewritten.unwrap_or_else(|| vec![args.to_vec()])
}

fn without_comparison<'a>(args: &[&'a [u8]]) -> Args<'a> {
    let (mut kept, mut options) = (args[..3].to_vec(), args[3..].iter());
    while let Some(option) = options.next() {
        match &*option.to_ascii_uppercase() {
            b"IFEQ" | b"IFNE" | b"IFDEQ" | b"IFDNE" => _ = options.next(),
            _ => kept.push(option),
        }
    }
    kept
}

/// Redis 8 also takes options after the fields, each of which has `width` arguments.
fn fields_last<'a>(args: &[&'a [u8]], width: usize) -> Option<Args<'a>> {
    let start = (2..args.len()).find(|at| args[*at].eq_ignore_ascii_case(b"FIELDS"))?;
    let count = u32::try_from(number::parse_int(args.get(start + 1)?)?).ok()?;
    let (fields, options) = args[start..].split_at_checked(2 + width * count as usize)?;
    Some([&args[..start], options, fields].concat())
}

/// The source has made the threshold exact, and leaves a LIMIT that replicas ignore.
fn add_and_trim<'a>(key: &'a [u8], mut rest: &[&'a [u8]], has_producers: bool) -> Vec<Args<'a>> {
    let (mut threshold, mut policy, mut producer) = (Vec::new(), None, &rest[..0]);
    while let [option, after @ ..] = rest {
        rest = match (&*option.to_ascii_uppercase(), after) {
            (b"MAXLEN" | b"MINID", [b"=" | b"~", value, after @ ..] | [value, after @ ..]) => {
                threshold = vec![*option, b"=", value];
                after
            }
            (b"ACKED" | b"DELREF", _) => {
                policy = Some(*option);
                after
            }
            (b"IDMPAUTO", [_, after @ ..]) | (b"IDMP", [_, _, after @ ..]) => {
                producer = &rest[..rest.len() - after.len()];
                after
            }
            (b"KEEPREF" | b"NOMKSTREAM", after) | (b"LIMIT", [_, after @ ..]) => after,
            _ => break,
        };
    }
    // A producer's duplicate is replicated too, without a new id. It neither adds nor trims.
    match (producer, rest) {
        ([_, ..], _) if has_producers => {
            return vec![
                [
                    &[&b"XADD"[..], key],
                    producer,
                    policy.as_slice(),
                    &threshold,
                    rest,
                ]
                .concat(),
            ];
        }
        ([_, ..], [b"*", ..]) => return Vec::new(),
        _ => {}
    }
    let add = (!rest.is_empty()).then(|| [&[&b"XADD"[..], key], rest].concat());
    let trim = (!threshold.is_empty())
        .then(|| [&[&b"XTRIM"[..], key], &threshold[..], policy.as_slice()].concat());
    add.into_iter().chain(trim).collect()
}
