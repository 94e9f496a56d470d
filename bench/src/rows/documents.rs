//! Rows for JSON documents and search. The peer has neither, so kvd is compared with itself.

use super::{Comparison, Method, Row};
use crate::methods::documents::{BUDGET_MIB, Figure};
use crate::systems::Spec;
use crate::work::Requests::Command;
use crate::work::{Fill, Work};

#[rustfmt::skip]
pub(super) const ROWS: &[Row] = &[
    json_set(1).row("json-set", "JSON.SET of 1 kB").against("SET").at_least(0.6),
    json_set(16).row("json-set-p16", "JSON.SET of 1 kB, P=16").against("SET").at_least(0.6),
    json_get(1).row("json-get", "JSON.GET of 1 kB").against("GET").at_least(0.6),
    json_get(16).row("json-get-p16", "JSON.GET of 1 kB, P=16").against("GET").at_least(0.6),
    row("index-hset", "HSET of an indexed TAG and NUMERIC", "no index", Figure::Hashes(1)).at_least(0.4),
    row("index-hset-p16", "the same, P=16", "no index", Figure::Hashes(16)),
    row("index-text", "CPU ms to index 150 words", "-", Figure::Text).at_most(2.0),
    row("index-fill", "p99 of SET while an index fills, ms", "-", Figure::Fill).at_most(100.0),
    row("index-budget", "peak resident MiB, `--maxmemory 256mb`, a million indexed hashes", "-",
        Figure::Budget).at_most(1.25 * BUDGET_MIB as f64),
    row("search-tag", "TAG query for 10 of a million", "10 of 100,000", Figure::Tag).at_least(0.7),
    nearest("search-768", "time for 10 nearest of 100,000, 768 floats", 768).at_most(3.0),
    nearest("search-1536", "the same, 1,536 floats", 1536),
    row("search-limit", "ms for 10 rows of 500,000", "-", Figure::Aggregation("LOAD 1 n LIMIT 0 10")).at_most(1.0),
    row("search-group", "ms to group 500,000", "-", Figure::Aggregation("GROUPBY 1 @t REDUCE COUNT 0")).at_most(164.0),
    row("search-word", "ms for a common word in 100,000 texts", "-", Figure::Words("w1")).at_most(10.0),
    row("search-phrase", "ms for a phrase of two", "-", Figure::Words("\"w2 w3\"")).at_most(15.0),
    row("search-codes", "ms for about the 10 nearest of 100,000, 768 floats", "-",
        Figure::Approximate { is_large: false }).at_most(3.0),
    row("search-million", "the same of a million, 384 floats, `--maxmemory 256mb`", "-",
        Figure::Approximate { is_large: true }).at_most(25.0),
];

const JSON_SET: &str = "JSON.SET doc:__rand_int__ $ <document>";
const SET: &str = "SET text:__rand_int__ <document>";

const fn work(work: Work, pipeline: u32) -> Work {
    work.values(1000).tenth_of_keys().pipeline(pipeline)
}

const fn json_set(pipeline: u32) -> Comparison {
    let [ours, theirs] = [
        Work::write(Command(JSON_SET)).after(Fill::Keys(JSON_SET)),
        Work::write(Command(SET)).after(Fill::Keys(SET)),
    ];
    on_one_node(work(ours, pipeline), work(theirs, pipeline))
}

const fn json_get(pipeline: u32) -> Comparison {
    let [ours, theirs] = [
        Work::read(Command("JSON.GET doc:__rand_int__")).after(Fill::Keys(JSON_SET)),
        Work::read(Command("GET text:__rand_int__")).after(Fill::Keys(SET)),
    ];
    on_one_node(work(ours, pipeline), work(theirs, pipeline))
}

const fn on_one_node(ours: Work, theirs: Work) -> Comparison {
    Comparison::new(Spec::KVD.empty(), Spec::KVD.empty(), ours).baseline_runs(theirs)
}

const fn row(id: &'static str, what: &'static str, against: &'static str, figure: Figure) -> Row {
    Row::new(id, what, against, Method::Documents(figure))
}

const fn nearest(id: &'static str, what: &'static str, dimensions: usize) -> Row {
    row(id, what, "a plain loop", Figure::Nearest(dimensions))
}
