//! Generates the tables of `docs/reference/configuration.md` from the settings table.

use super::Setting;
use super::setting::Attribute;

const MARKER: &str = "<!-- Generated from kvd/src/config/table.rs by KVD_UPDATE_DOCS=1 cargo test --workspace --lib config:: -->\n";

fn tables() -> String {
    let mut page = String::new();
    for section in Setting::all().chunk_by(|a, b| a.section == b.section) {
        page += &format!("\n### {}\n\n", section[0].section);
        page += "| setting | value | default | CONFIG SET | description |\n";
        page += "| --- | --- | --- | --- | --- |\n";
        for setting in section {
            page += &format!(
                "| `{}` | {} | {} | {} | {}. |\n",
                setting.name,
                setting.form.placeholder().replace('|', ", "),
                setting.default_text(),
                if setting.is(&Attribute::Live) {
                    "yes"
                } else {
                    ""
                },
                setting.help
            );
        }
    }
    page
}

#[test]
fn the_reference_page_matches_the_table() {
    let path = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../docs/reference/configuration.md"
    );
    let page = std::fs::read_to_string(path).unwrap();
    let (prose, generated) = page.split_once(MARKER).expect("the page has the marker");
    if std::env::var_os("KVD_UPDATE_DOCS").is_some() {
        return std::fs::write(path, [prose, MARKER, &tables()].concat()).unwrap();
    }
    assert!(
        generated == tables(),
        "KVD_UPDATE_DOCS=1 rewrites docs/reference/configuration.md"
    );
}
