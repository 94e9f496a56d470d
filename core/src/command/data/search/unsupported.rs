//! The features of Redis's modules that kvd lacks.
//!
//! Their commands have no rows, since clients detect a feature by COMMAND INFO or by the error for an
//! unknown command. That error names the feature.

/// The starts of the commands' names, or with a final space the whole names.
const FEATURES: &[(&[&str], &str)] = &[
    (
        &["BF.", "CF.", "CMS.", "TOPK.", "TDIGEST."],
        "probabilistic types",
    ),
    (&["TS."], "time series"),
    (
        &[
            "VADD ",
            "VCARD ",
            "VDIM ",
            "VEMB ",
            "VGETATTR ",
            "VINFO ",
            "VISMEMBER ",
            "VLINKS ",
            "VRANDMEMBER ",
            "VRANGE ",
            "VREM ",
            "VSETATTR ",
            "VSIM ",
        ],
        "vector sets",
    ),
    (&["FT.HYBRID "], "FT.HYBRID"),
    (
        &["FT.PROFILE ", "FT.EXPLAIN"],
        "the profiles and plans of queries",
    ),
    (&["FT.SUG"], "suggestions"),
    (&["FT.SPELLCHECK "], "spelling correction"),
    (&["FT.DICT"], "dictionaries"),
    (&["FT.SYN"], "synonyms"),
    (
        &["FT.ADD ", "FT.DEL ", "FT.DROP ", "FT.GET ", "FT.MGET "],
        "the commands of RediSearch 1",
    ),
];

/// The feature that the unknown command `name` belongs to.
pub(crate) fn feature_of(name: &[u8]) -> Option<&'static str> {
    let name = [&name[..name.len().min(32)], b" "]
        .concat()
        .to_ascii_uppercase();
    let is_of = |starts: &[&str]| {
        starts
            .iter()
            .any(|start| name.starts_with(start.as_bytes()))
    };
    FEATURES
        .iter()
        .find(|(starts, _)| is_of(starts))
        .map(|(_, feature)| *feature)
}
