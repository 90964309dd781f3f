//! Minimal XML parsing for AWS responses: the text of leaf elements.

/// The distinct contents of all elements with this name, in order.
pub fn texts(xml: &str, name: &str) -> Vec<String> {
    let (open, close) = (format!("<{name}>"), format!("</{name}>"));
    let mut found = Vec::new();
    for part in xml.split(&open).skip(1) {
        if let Some((text, _)) = part.split_once(&close) {
            let text = plain(text);
            if !found.contains(&text) {
                found.push(text);
            }
        }
    }
    found
}

/// The content of the first element with this name, unless it is empty.
pub fn text(xml: &str, name: &str) -> Option<String> {
    texts(xml, name).into_iter().next().filter(|text| !text.is_empty())
}

fn plain(text: &str) -> String {
    let pairs = [("&lt;", "<"), ("&gt;", ">"), ("&quot;", "\""), ("&apos;", "'"), ("&amp;", "&")];
    pairs.iter().fold(text.trim().to_owned(), |text, (written, meant)| text.replace(written, meant))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn texts_are_found_once_and_plain() {
        let xml = "<a><id>v-1</id><b><id>v-1</id><id>v&lt;2&amp;lt;</id></b><none/><idle>x</idle><e></e></a><id>open";
        assert_eq!(texts(xml, "id"), ["v-1", "v<2&lt;"]);
        assert_eq!((text(xml, "none"), text(xml, "e"), text(xml, "idle")), (None, None, Some("x".to_owned())));
    }
}
