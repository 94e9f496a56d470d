use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};

use super::*;
use crate::resp::Reply;
use crate::resp::number::parse_double;
use crate::search::arguments::testing::{assert_refused, with_args};
use crate::search::cursor::FirstPage;
use crate::search::query::fuzz;

const DOCUMENTS: [&str; 4] = [
    "title=b tag=x,y n=10 extra=e",
    "title=a tag=x n=3",
    "title=b tag=y n=8",
    "title=c",
];

/// Its number gives its key, its score and its distance.
struct Document(usize, &'static str);

impl Match for Document {
    fn key(&self) -> Bytes {
        format!("k{}", self.0).into()
    }

    fn score(&self) -> f64 {
        self.0 as f64
    }

    fn distance(&self, _: &[u8]) -> Option<f64> {
        Some(self.0 as f64 / 4.0)
    }

    fn sortable(&mut self, field: usize) -> Result<Option<Loaded>, SearchError> {
        self.load(&fuzz::schema().fields[field].name, false)
    }

    fn load(&mut self, name: &[u8], _: bool) -> Result<Option<Loaded>, SearchError> {
        let found = self
            .load_all(false)?
            .into_iter()
            .find(|(field, _)| field == name);
        Ok(found.map(|(_, text)| match parse_double(&text) {
            Some(number) => Loaded::Number(number, text),
            None => Loaded::Text(text),
        }))
    }

    fn load_all(&mut self, _: bool) -> Result<Vec<(Bytes, Bytes)>, SearchError> {
        let fields = self.1.split(' ').filter_map(|field| field.split_once('='));
        Ok(fields
            .map(|(name, value)| (name.into(), value.into()))
            .collect())
    }
}

fn show(reply: &Reply) -> String {
    match reply {
        Reply::Bulk(text) => String::from_utf8_lossy(text).into_owned(),
        Reply::Array(items) => {
            format!("[{}]", items.iter().map(show).collect::<Vec<_>>().join(","))
        }
        other => format!("{other:?}"),
    }
}

/// The total and the rows, over `count` documents.
fn run_over(line: &str, count: usize, bytes_max: usize) -> Result<String, Reply> {
    let aggregate = with_args(line, |args| Aggregate::parse(args, &fuzz::schema()))?;
    let refusal = |error| match error {
        SearchError::Refused(reply) => reply,
        SearchError::Keyspace(failure) => panic!("{failure}"),
    };
    let mut page = FirstPage::new(None, None, bytes_max);
    let output = &mut |row| page.add(row);
    let mut pipeline = aggregate.start(bytes_max, output, &|_| Ok(()));
    for number in 0..count {
        pipeline
            .push(&mut Document(number, DOCUMENTS[number % 4]))
            .map_err(refusal)?;
    }
    let total = pipeline.finish(count as u64)?;
    let rows = page.rows;
    let field = |(name, value): &(Bytes, Reply)| format!("{}={}", name.escape_ascii(), show(value));
    let rows = rows
        .iter()
        .map(|row| row.iter().map(field).collect::<Vec<_>>().join(" "));
    Ok(format!("{total}: {}", rows.collect::<Vec<_>>().join("; ")))
}

fn run(line: &str) -> Result<String, Reply> {
    run_over(line, 4, 1 << 24)
}

const PIPELINES: &[(&str, &str)] = &[
    ("* LIMIT 0 0", "4: "),
    // 0 and -0 are one key.
    (
        "* FILTER exists(@n) APPLY (@n-5)*0 AS z GROUPBY 1 @z REDUCE COUNT 0 AS c",
        "1: z=0 c=3",
    ),
    (
        "* LOAD 4 @__key extra AS e LIMIT 0 2",
        "4: __key=k0 e=e; __key=k1",
    ),
    (
        "* LOAD * FILTER exists(@extra)",
        "1: extra=e title=b tag=x,y n=10",
    ),
    ("* SORTBY 1 @n", "4: n=3; n=8; n=10; "),
    ("* SORTBY 2 @n DESC", "4: n=10; n=8; n=3; "),
    (
        "* SORTBY 4 @title DESC @n ASC MAX 3",
        "4: title=c; title=b n=8; title=b n=10",
    ),
    (
        "* LOAD 1 __key SORTBY 1 @title LIMIT 1 2",
        "4: __key=k0 title=b; __key=k2 title=b",
    ),
    ("* LIMIT 0 1 SORTBY 1 @title", "4: title=a"),
    (
        "* SORTBY 1 @title FILTER @title!='a' LIMIT 0 1",
        "3: title=b",
    ),
    (
        "* FILTER exists(@n)·&&·@n>$min APPLY @n*2 AS n PARAMS 2 min 5",
        "2: n=20; n=16",
    ),
    (
        "* GROUPBY 1 @tag REDUCE COUNT 0 AS c",
        "4: tag=x c=1; tag=x,y c=1; tag=y c=1; tag=Null c=1",
    ),
    (
        "* FILTER exists(@tag) APPLY split(@tag) AS t GROUPBY 1 @t REDUCE SUM 1 @n AS s",
        "2: t=x s=13; t=y s=18",
    ),
    (
        "* GROUPBY 1 @title REDUCE COUNT 0 AS c GROUPBY 1 @c REDUCE TOLIST 1 title AS t APPLY @c+1 AS d",
        "2: c=1 t=[a,c] d=2; c=2 t=[b] d=3",
    ),
    ("* GROUPBY 0 REDUCE AVG 1 @n", "1: __generated_aliasavgn=7"),
    // RedisVL's hybrid query and its router.
    (
        "(~@body:(x))=>[KNN·4·@v·$vector·AS·d] SCORER BM25STD ADDSCORES LOAD 1 title DIALECT 2 \
         APPLY (2·-·@d)/2 AS near APPLY 0.5*@__score·+·0.5*@near AS both SORTBY 2 @both DESC MAX 1 \
         PARAMS 2 vector abcd",
        "4: d=0.75 __score=3 title=c near=0.625 both=1.8125",
    ),
    (
        "@v:[VECTOR_RANGE·1·$vector]=>{$YIELD_DISTANCE_AS:·d} DIALECT 2 GROUPBY 1 @title \
         REDUCE MIN 1 d AS distance \
         FILTER (@title·==·'a'·&&·@distance·<=·0.3)·||·(@title·==·'c'·&&·@distance·<=·0.5) \
         SORTBY 1 @distance MAX 2 PARAMS 2 vector abcd",
        "1: title=a distance=0.25",
    ),
];

#[test]
fn steps_run_in_their_order() {
    for (line, expected) in PIPELINES {
        assert_eq!(run(line).as_deref(), Ok(*expected), "{line}");
    }
}

#[test]
fn reducers_skip_missing_values() {
    for (reducer, expected) in [
        ("COUNT 0", "4"),
        ("COUNT_DISTINCT 1 @title", "3"),
        ("COUNT_DISTINCTISH 1 @n", "3"),
        ("SUM 1 @n", "21"),
        ("MIN 1 @n", "3"),
        ("MAX 1 @n", "10"),
        ("STDDEV 1 n", "3.60555127546"),
        ("QUANTILE 2 @n 0.5", "8"),
        ("TOLIST 1 @n", "[3,8,10]"),
        ("FIRST_VALUE 1 @title", "b"),
        ("FIRST_VALUE 3 @title BY @n", "a"),
        ("FIRST_VALUE 4 @tag BY @title DESC", "Null"),
        ("RANDOM_SAMPLE 2 @n 5", "[10,3,8]"),
    ] {
        let result = run(&format!("* GROUPBY 0 REDUCE {reducer} AS r"));
        assert_eq!(result, Ok(format!("1: r={expected}")), "{reducer}");
    }
    let sample = run_over("* GROUPBY 0 REDUCE RANDOM_SAMPLE 2 @__key 2", 500, 2000).unwrap();
    assert!(
        sample.matches(",k").count() == 1 && !sample.contains("[k0,k1]"),
        "{sample}"
    );
}

const EXPRESSIONS: &[(&str, &str)] = &[
    ("1+2*3^2-4/8", "18.5"),
    ("10-3-2+7%4", "8"),
    ("-(1e-1+.2)", "-0.3"),
    ("637387878524969984*10", "6373878785249699840"),
    ("1/0", "inf"),
    ("1<2&&!(2>=3)||1/'x'", "1"),
    ("('10'>9)+('10'>'9')+('x'!=1)+('x'<1)+(NULL==NULL)", "3"),
    (
        "abs(-2)+ceil(.5)+floor(1.5)+sqrt(9)+log2(8)+log(exp(0))",
        "10",
    ),
    (r#"format("%s%%·%s",upper('é\''),lower('AB'))"#, "É'% ab"),
    (
        "strlen(to_str(1.5))+to_number('2')+contains('abab','ab')+startswith('ab','a')",
        "8",
    ),
    (
        "format('%s|%s|%s',substr('hello',1,2),substr('hello',-2,-1),substr('a',9,9))",
        "el|lo|",
    ),
    ("split('a;·b,,',',;')", "[a,b]"),
    ("case(0,1/'x','no')", "no"),
];

#[test]
fn expressions_follow_precedence_and_convert_texts() {
    for (expression, expected) in EXPRESSIONS {
        let result = run_over(&format!("* APPLY {expression} AS r"), 1, 1 << 20);
        assert_eq!(result, Ok(format!("1: r={expected}")), "{expression}");
    }
}

#[test]
fn a_sort_without_a_bound_gives_ten_rows() {
    let rows = |line| {
        run_over(line, 40, 1 << 20)
            .unwrap()
            .matches("title")
            .count()
    };
    assert_eq!(rows("* SORTBY 1 @title"), 10);
    assert_eq!(rows("* SORTBY 1 @title APPLY 1 AS a LIMIT 5 30"), 30);
    assert_eq!(rows("* LOAD 1 @title"), 40);
}

#[test]
fn only_what_is_kept_counts_against_the_memory_limit() {
    let run = |line| run_over(line, 2000, 4000);
    assert_eq!(
        run("* ADDSCORES SORTBY 2 @__score DESC MAX 1").unwrap(),
        "2000: __score=1999"
    );
    assert!(run("* ADDSCORES GROUPBY 1 @title REDUCE FIRST_VALUE 4 @n BY @__score DESC").is_ok());
    for line in [
        "* LOAD *",
        "* SORTBY 1 @n MAX 1000 GROUPBY 0",
        "* GROUPBY 1 @__key LIMIT 0 1",
        "* GROUPBY 0 REDUCE COUNT_DISTINCT 1 @__key",
        "* GROUPBY 0 REDUCE QUANTILE 2 @n 1",
    ] {
        assert_refused(run(line), "more than 4000 bytes");
    }
}

#[test]
fn bad_and_unsupported_steps_are_refused() {
    let doubling = "* APPLY 'x' AS a".to_owned() + &" APPLY format('%s%s',@a,@a) AS a".repeat(40);
    for (line, part) in [
        ("* WITHSCHEMA", "WITHSCHEMA is not supported"),
        ("* GROUPBY 0 REDUCE COLLECT 0", "COLLECT is not supported"),
        ("* APPLY timefmt(1) AS a", "timefmt is not supported"),
        ("* APPLY substr(1) AS a", "Invalid arguments"),
        ("* APPLY 1+ AS a", "Syntax error"),
        ("* APPLY @title*2 AS a", "to a number"),
        ("* FILTER @n>1", "consider using EXISTS"),
        ("* FILTER @extra", "`extra` not loaded nor in schema"),
        ("* FILTER @__score", "`__score` not loaded"),
        ("* GROUPBY 1 @tag SORTBY 1 @n", "`n` not loaded"),
        ("* GROUPBY 1 tag", "Did you mean `@tag`"),
        ("* GROUPBY 1 @tag LOAD 1 @n", "LOAD cannot"),
        ("* GROUPBY 1 @tag REDUCE COUNT 0 AS tag", "more than once"),
        ("* GROUPBY 0 REDUCE QUANTILE 2 @n 2", "bounds"),
        (&format!("* FILTER {}", "(".repeat(10_000)), "nesting"),
        (&format!("* FILTER 1{}", "+1".repeat(20_000)), "operands"),
        (&format!("*{}", " FILTER 1".repeat(300)), "steps"),
        (&doubling, "result of a function"),
    ] {
        assert_refused(run(line), part);
    }
    assert!(run(&format!("* FILTER 1{}", "+1".repeat(10_000))).is_ok());
}

#[test]
fn mutated_pipelines_never_panic() {
    let applied = EXPRESSIONS
        .iter()
        .map(|(text, _)| format!("* APPLY {text} AS r"));
    let lines = PIPELINES
        .iter()
        .map(|(line, _)| line.to_string())
        .chain(applied);
    let seeds: Vec<Vec<char>> = lines.map(|line| line.chars().collect()).collect();
    let mut random = StdRng::seed_from_u64(1);
    let mut up_to = |end: usize| random.next_u32() as usize % (end + 1);
    let mut accepted = 0;
    for _ in 0..5000 {
        let mut line = seeds[up_to(seeds.len() - 1)].clone();
        let other = &seeds[up_to(seeds.len() - 1)];
        let (kept, from) = (up_to(line.len()), up_to(other.len()));
        if up_to(1) == 0 {
            line.truncate(kept);
            line.extend(&other[from..]);
        } else {
            line.extend(&other[1..]);
        }
        accepted += usize::from(run(&line.into_iter().collect::<String>()).is_ok());
    }
    assert!(accepted > 500, "{accepted}");
}

#[test]
fn the_time_limit_also_ends_the_steps_after_a_group_or_a_sort() {
    for line in ["* GROUPBY 1 @title", "* SORTBY 1 @title"] {
        let aggregate = with_args(line, |args| Aggregate::parse(args, &fuzz::schema())).unwrap();
        let output = &mut |_| Ok(());
        let time = std::cell::RefCell::new(Ok(()));
        let spend = |_| time.borrow().clone();
        let mut pipeline = aggregate.start(1 << 24, output, &spend);
        pipeline.push(&mut Document(0, DOCUMENTS[0])).unwrap();
        *time.borrow_mut() = Err(Reply::error("late"));
        let result = pipeline.finish(1);
        assert!(result.is_err(), "{line}");
    }
}
