//! The AWS Query protocol: form-encoded requests and XML responses.

use super::xml;
use crate::net::HttpClient;
use http_body_util::Full;
use hyper::Request;
use std::time::Duration;

pub const TYPE: &str = "application/x-www-form-urlencoded; charset=utf-8";
/// Per request.
const TIMEOUT: Duration = Duration::from_secs(20);

pub fn encode(form: &[(&str, &str)]) -> String {
    form_urlencoded::Serializer::new(String::new()).extend_pairs(form).finish()
}

/// Posts a form and returns the XML response. An error carries AWS's code and message.
pub async fn post(client: &HttpClient, url: &str, form: &str, headers: &[(&str, &str)]) -> Result<String, String> {
    let mut request = Request::post(url);
    for (name, value) in headers {
        request = request.header(*name, *value);
    }
    let request = request.body(Full::from(form.to_owned())).map_err(|error| format!("{url}: {error}"))?;
    let response = client.send_as_it_is(request, TIMEOUT).await.map_err(|error| error.to_string())?;
    let text = response.text();
    if response.status < 300 {
        return Ok(text);
    }
    let code = xml::text(&text, "Code").unwrap_or_else(|| format!("status {}", response.status));
    Err(xml::text(&text, "Message").map_or_else(|| code.clone(), |reason| format!("{code}: {reason}")))
}
