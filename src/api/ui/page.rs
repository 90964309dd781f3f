//! The page as one document, with its `Content-Security-Policy`.

use super::origin;
use crate::api::{Reply, Snapshot};
use base64::Engine as _;

const MARKUP: &str = include_str!("page/page.html");
const STYLE: &str = include_str!("page/page.css");
const SCRIPT: &str = concat!(
    include_str!("page/dom.js"),
    include_str!("page/cluster.js"),
    include_str!("page/backups.js"),
    include_str!("page/history.js"),
    include_str!("page/incidents.js"),
    include_str!("page/actions.js"),
    include_str!("page/audit.js"),
    include_str!("page/main.js"),
);

/// The response to GET /ui.
pub fn reply(snapshot: &Snapshot) -> Reply {
    // The page checks that another member is reachable before it goes there.
    let members = snapshot.cluster.iter().flat_map(|(cluster, _)| &cluster.members);
    let origins: Vec<String> = members.filter_map(|m| origin::of_api_url(m.data.api_url.as_deref()?)).collect();
    let probes: String = origins.iter().map(|o| format!(" {}/liveness", origin::policy_source(o))).collect();
    let policy = format!(
        "default-src 'none'; script-src {}; style-src {}; img-src data:; connect-src 'self'{probes}; base-uri 'none'; \
         form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'",
        hash(SCRIPT),
        hash(STYLE),
    );
    let body = MARKUP.replace("{origins}", &origins.join(" ")).replace("{style}", STYLE).replace("{script}", SCRIPT);
    let headers = vec![("Content-Security-Policy", policy), ("Referrer-Policy", "same-origin".to_owned())];
    Reply { binary: None, code: 200, content_type: Some("text/html; charset=utf-8"), headers, body }
}

fn hash(text: &str) -> String {
    format!(
        "'sha256-{}'",
        base64::engine::general_purpose::STANDARD.encode(crate::types::digest::sha256(text.as_bytes()))
    )
}
