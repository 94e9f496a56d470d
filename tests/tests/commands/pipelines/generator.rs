//! Random pipelines whose replies depend on neither time nor chance.
//!
//! A step is a template of commands, separated by `; `.
//!
//! | in a template | stands for |
//! | --- | --- |
//! | `write`, `read`, `script`, `error` | a random template of that kind |
//! | `#` | the number of the step |
//! | `?` | 0 or 1, the same throughout the template |
//! | `%` | a hash tag of the first of two shards, which also has `{c}` but not `{a}` |
//! | `~` | a space within an argument |

use kvd_tests::request;
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom as _, SliceRandom as _};
use rand::{Rng as _, SeedableRng as _};

/// Which steps the pipelines have.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Mix {
    /// Every kind of step, on small values.
    Light,
    /// Steps that are too much work for one entry, between ones that share an entry.
    Heavy,
}

/// Commands for [`encode`].
pub(super) type Pipeline = Vec<String>;

const STEPS_MAX: usize = 40;

const WRITES: &[&str] = &[
    "SET %string? #",
    "SET %string? # NX GET",
    "APPEND %string? ,#",
    "MSET %string0 # %string1 #",
    "GETDEL %string?",
    "INCR %counter",
    "INCR {c}counter",
    "SETBIT %bits # 1",
    "PFADD %visitors #",
    "HSET %hash? field# # n #",
    "HINCRBY %hash? n 1",
    "HDEL %hash? n",
    "RPUSH %list? # #",
    "LPOP %list?",
    "LMOVE %list0 %list1 LEFT RIGHT",
    "SADD %set? #",
    "SUNIONSTORE %set0 %set0 %set1",
    "ZADD %scores # member#",
    "ZPOPMIN %scores",
    "GEOADD %places 13.# 38.# place#",
    "XADD %stream #-* n #",
    "JSON.SET %json $ [#]",
    "JSON.ARRAPPEND %json $ #",
    "EXPIREAT %string? 9000000000",
    "PEXPIREAT %hash? 1",
    "COPY %hash0 %hash1 REPLACE",
    "RENAME %list0 %list1",
    "MOVE %counter ?",
    "DEL %set? %list?",
];

const READS: &[&str] = &[
    "GET %string?",
    "MGET %string0 %string1 %counter",
    "EXISTS %list? %hash?",
    "EXPIRETIME %string?",
    "BITCOUNT %bits",
    "PFCOUNT %visitors",
    "HGET %hash? n",
    "HGETALL %hash?",
    "HSCAN %hash? 0 COUNT 1000",
    "LLEN %list?",
    "LRANGE %list? 0 -1",
    "SORT_RO %list? DESC",
    "SMEMBERS %set?",
    "SINTER %set0 %set1",
    "ZRANGE %scores 0 -1 WITHSCORES",
    "GEOSEARCH %places FROMLONLAT 13 38 BYRADIUS 200 km ASC",
    "XRANGE %stream - +",
    "XREAD STREAMS %stream 0",
    "JSON.GET %json $",
    "DBSIZE",
    "KEYS *",
    "SCAN 0 COUNT 1000",
    "FT.SEARCH index @n:[0~+inf] SORTBY n",
    "FT.AGGREGATE index * GROUPBY 0 REDUCE SUM 1 @n AS sum",
    "EVAL_RO return~redis.call('LRANGE',KEYS[1],0,-1) 1 %list?",
];

const SCRIPTS: &[&str] = &[
    "EVAL return~redis.call('RPUSH',KEYS[1],ARGV[1]) 1 %list? #",
    "EVAL redis.call('PUBLISH','script',ARGV[1]) 0 #",
    "EVAL redis.call('PUBLISH','script',ARGV[1])~return~redis.call('INCR',KEYS[1]) 1 %counter #",
    "EVAL redis.call('INCR',KEYS[1])~redis.call('PUBLISH','script',ARGV[1])~error() 1 %counter #",
];

const ERRORS: &[&str] = &[
    "NOSUCHCOMMAND #",
    "GET",
    "SET %string? # NOSUCHOPTION",
    "INCR %counter; LPUSH %counter #",
    "INCR %counter; HGETALL %counter",
    "SELECT 100000",
    "EVALSHA 0000000000000000000000000000000000000000 0",
    // These fail only with shards.
    "INCR {a}counter",
    "HGETALL {a}hash",
    "MSET %string? # {c}string #",
];

/// The steps that most pipelines of applications consist of.
const COMMON: &[&str] = &[
    "write",
    "write; read",
    "PUBLISH plain #",
    "write; PUBLISH plain #",
    "script",
    "MULTI; write; read; write; EXEC",
    "MULTI; write; PUBLISH plain #; read; EXEC",
    "MULTI; read; read; EXEC",
];

const TRANSACTIONS: &[&str] = &[
    "MULTI; EXEC",
    "MULTI; PUBLISH plain #; EXEC",
    "MULTI; read; PING; PUBLISH plain #; EXEC",
    "MULTI; write; script; read; EXEC",
    "MULTI; PUBLISH plain #; script; EXEC",
    "MULTI; write; error; PUBLISH plain #; write; EXEC",
    "MULTI; INCR %counter; LPUSH %counter #; write; EXEC",
    "MULTI; write; PUBLISH plain #; SELECT 1; GET; EXEC; write",
    "MULTI; write; PUBLISH plain #; SELECT 1; DISCARD; write",
    "MULTI; write; SELECT 1; write; read; EXEC; write; read; SELECT 0",
    "MULTI; SELECT 1; read; EXEC; write; SELECT 0",
    "MULTI; write; HELLO 3; EXEC; ZRANGE %scores 0 -1 WITHSCORES; HELLO 2",
    "MULTI; MULTI; WATCH %counter; write; EXEC",
    "MULTI; BLPOP %absent 0; write; EXEC",
    "MULTI; INCR {a}counter; PUBLISH plain #; EXEC",
    "EXEC; DISCARD",
    "INCR %counter; WATCH %counter; MULTI; INCR %counter; PUBLISH plain #; EXEC",
    "WATCH %counter; INCR %other; MULTI; write; EXEC",
    "WATCH %counter; INCR %other; MULTI; read; EXEC",
    "WATCH %counter; INCR %counter; MULTI; write; PUBLISH plain #; EXEC; MULTI; write; EXEC",
    "WATCH %counter; INCR %counter; MULTI; SELECT 1; write; EXEC; write",
    "WATCH %counter; INCR %counter; MULTI; script; EXEC; script",
    "WATCH %counter; INCR %counter; MULTI; read; EXEC",
    "WATCH %counter; INCR %counter; MULTI; EXEC",
    "WATCH %counter; INCR %counter; UNWATCH; MULTI; write; EXEC",
    "WATCH %counter %list?; script; MULTI; write; EXEC",
];

const OTHERS: &[&str] = &[
    "RPUSH %list? #; BLPOP %absent %list? 0; LLEN %list?",
    "RPUSH %list0 #; BLMOVE %list0 %list1 LEFT RIGHT 0",
    "MULTI; RPUSH %list? # #; EXEC; BLMPOP 0 1 %list? RIGHT COUNT 2",
    "ZADD %scores # member#; BZPOPMAX %scores 0",
    "XADD %stream #-* n #; XREAD BLOCK 0 STREAMS %stream 0",
    "XADD %stream #-* n #; XGROUP CREATE %stream g# 0; XREADGROUP GROUP g# c BLOCK 0 STREAMS %stream >",
    "write; SELECT 1; write; read; script; SELECT 0; read",
    "SELECT 1; write; FLUSHDB; DBSIZE; SELECT 0",
    "SELECT 1; write; RESET; write",
    "CLIENT REPLY SKIP; write; read",
    "write; CLIENT REPLY SKIP; PUBLISH plain #",
    "MULTI; write; EXEC; CLIENT REPLY SKIP; read",
    "CLIENT REPLY OFF; write; error; MULTI; write; EXEC; PUBLISH plain #; read; CLIENT REPLY ON",
    "HSET %hash? n #; HGETALL %hash?; HELLO 3; HGETALL %hash?",
    "HELLO 3; ZINCRBY %scores 1 member#; HELLO 2; ZSCORE %scores member#",
    "CLIENT GETNAME; write; CLIENT SETNAME name#; CLIENT GETNAME",
    "write; PUBLISH own #; SUBSCRIBE own; PING; UNSUBSCRIBE own",
    "SPUBLISH %channel #; SPUBLISH {a}channel #",
    "PING; ECHO #",
];

/// `%wide` is too large for its read to ride in an entry, and three copies of `%large` exceed one.
const HEAVY: &[&str] = &[
    "HINCRBY %wide n 1; PUBLISH plain #; HVALS %wide; HINCRBY %wide n 1; PUBLISH plain #",
    "HINCRBY %wide n 1; MULTI; HGETALL %wide; PUBLISH plain #; EXEC; HINCRBY %wide n 1",
    "write; MULTI; HINCRBY %wide n 1; HVALS %wide; write; EXEC",
    "script; HVALS %wide; script",
    "COPY %large %copy0; INCR %counter; PUBLISH plain #; \
     MULTI; INCR %counter; COPY %large %copy1; COPY %large %copy2; PUBLISH plain #; write; EXEC; \
     MULTI; INCR %counter; PUBLISH plain #; EXEC; DEL %copy0 %copy1 %copy2",
    "WATCH %counter; COPY %large %copy0; COPY %large %copy1; INCR %counter; \
     MULTI; write; PUBLISH plain #; EXEC; DEL %copy0 %copy1",
];

/// Pipelines that have every step of the mix at least once, in a random order.
pub(super) fn pipelines(mix: Mix, seed: u64) -> Vec<Pipeline> {
    let mut random = StdRng::seed_from_u64(seed);
    let mut steps = match mix {
        Mix::Light => {
            let common = COMMON.repeat(8);
            [
                &common,
                WRITES,
                READS,
                SCRIPTS,
                ERRORS,
                TRANSACTIONS,
                OTHERS,
            ]
            .concat()
        }
        Mix::Heavy => [COMMON, COMMON, SCRIPTS, HEAVY].concat(),
    };
    steps.shuffle(&mut random);
    let mut pipelines = Vec::new();
    let mut steps = (1..).zip(steps).peekable();
    while steps.peek().is_some() {
        let mut pipeline = Vec::new();
        let length = 1 + random.next_u64() as usize % STEPS_MAX;
        for (number, template) in steps.by_ref().take(length) {
            expand(template, number, &mut random, &mut pipeline);
        }
        pipelines.push(pipeline);
    }
    pipelines
}

fn expand(template: &str, number: usize, random: &mut StdRng, pipeline: &mut Pipeline) {
    let template = template
        .replace('#', &number.to_string())
        .replace('?', &(random.next_u64() % 2).to_string())
        .replace('%', "{b}");
    for command in template.split("; ") {
        let kind = match command {
            "write" => WRITES,
            "read" => READS,
            "script" => SCRIPTS,
            "error" => ERRORS,
            _ => {
                pipeline.push(command.to_owned());
                continue;
            }
        };
        expand(kind.choose(random).unwrap(), number, random, pipeline);
    }
}

/// The command that creates `{b}wide`, a hash whose range read cuts a batch.
pub(super) fn create_wide_hash() -> String {
    let fields: Vec<_> = (0..100).map(|n| format!("field{n} {n:.<4000}")).collect();
    format!("HSET {{b}}wide {}", fields.join(" "))
}

/// Commands as RESP.
pub(super) fn encode(commands: &[impl AsRef<str>]) -> Vec<u8> {
    let mut bytes = Vec::new();
    for command in commands {
        let words = command.as_ref().split(' ');
        let args: Vec<_> = words.map(|word| word.replace('~', " ")).collect();
        bytes.extend(request(&args));
    }
    bytes
}
