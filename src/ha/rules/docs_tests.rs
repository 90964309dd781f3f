//! Keeps the diagram in `docs/internals/rules.md` in sync with the stages.

const HEAD: &str = "# The rules in their order\n\nEach HA cycle runs these stages from the top. The first stage that \
applies ends the cycle. The diagram is\ngenerated from `STAGES` in `src/ha/rules/mod.rs` \
(`UPDATE_DOCS=1 cargo test -p patroni-ha rules_page`).\n\n";
/// The page is not generated from here on.
const BY_HAND: &str = "\n## The leader race\n";

#[test]
fn rules_page_shows_the_order_of_the_stages() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/internals/rules.md");
    let present = std::fs::read_to_string(path).unwrap();
    let (_, by_hand) = present.split_once(BY_HAND).expect("the heading that ends the generated part");
    let page = format!("{HEAD}{}{BY_HAND}{by_hand}", diagram());
    if std::env::var_os("UPDATE_DOCS").is_some() {
        std::fs::write(path, &page).unwrap();
    }
    assert!(present == page, "the diagram is out of date: run with UPDATE_DOCS=1");
}

fn diagram() -> String {
    let mut text = String::from("```mermaid\nflowchart TD\n");
    for (at, (name, description)) in super::precedence().enumerate() {
        text.push_str(&format!("    s{at}[\"{name}: {description}\"]\n"));
        if at > 0 {
            text.push_str(&format!("    s{} -- nothing to do --> s{at}\n", at - 1));
        }
    }
    text.push_str("```\n");
    text
}
