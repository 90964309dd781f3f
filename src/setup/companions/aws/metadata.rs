//! The EC2 instance metadata service.

use super::variables::Variables;
use crate::net::{HttpClient, HttpError, HttpResponse};
use anyhow::{Context as _, Result, anyhow, ensure};
use http_body_util::Full;
use hyper::{Method, Request};
use serde_json::Value;
use std::time::Duration;

const ADDRESS: &str = "http://169.254.169.254";
const ADDRESS_IPV6: &str = "http://[fd00:ec2::254]";
/// Short, because the service is local on EC2 and does not respond elsewhere.
const TIMEOUT: Duration = Duration::from_millis(2100);
/// The requested token lifetime, in seconds.
const TOKEN_TTL: &str = "21600";

pub struct Metadata<'a> {
    client: &'a HttpClient,
    /// `None`: the service is disabled.
    base: Option<String>,
    is_token_needed: bool,
    /// Requested once. The inner `None` means that the service issued no token.
    token: Option<Option<String>>,
}

#[derive(Debug, PartialEq, Eq)]
pub struct Instance {
    pub id: String,
    pub region: String,
}

impl<'a> Metadata<'a> {
    pub fn new(variables: &Variables, client: &'a HttpClient) -> Self {
        let is_ipv6 =
            variables.get("AWS_EC2_METADATA_SERVICE_ENDPOINT_MODE").is_some_and(|m| m.eq_ignore_ascii_case("ipv6"));
        let default = if is_ipv6 { ADDRESS_IPV6 } else { ADDRESS };
        let base = variables.get("AWS_EC2_METADATA_SERVICE_ENDPOINT").unwrap_or(default);
        Self {
            client,
            base: (!variables.is_true("AWS_EC2_METADATA_DISABLED")).then(|| base.trim_end_matches('/').to_owned()),
            is_token_needed: variables.is_true("AWS_EC2_METADATA_V1_DISABLED"),
            token: None,
        }
    }

    /// Identifies this instance. The error is a log message.
    pub async fn instance(&mut self) -> Result<Instance> {
        let document = self.get("latest/dynamic/instance-identity/document").await;
        let document = document.map_err(|reason| anyhow!("cannot query AWS meta-data\n{reason:#}"))?;
        identity(&document).context("unable to fetch instance id and region from AWS meta-data")
    }

    pub async fn get(&mut self, path: &str) -> Result<String> {
        let token = match &self.token {
            Some(token) => token.clone(),
            None => self.token.insert(self.ask_token().await?).clone(),
        };
        let response =
            self.send(Method::GET, path, token.as_deref().map(|token| ("x-aws-ec2-metadata-token", token))).await??;
        let (status, length) = (response.status, response.body.len());
        ensure!(status == 200 && length > 0, "the response to GET /{path} has status {status} and {length} bytes");
        Ok(response.text())
    }

    /// Requests an IMDSv2 token. If that fails, later requests are sent without a token, unless IMDSv1 is disabled.
    async fn ask_token(&self) -> Result<Option<String>> {
        let ttl = ("x-aws-ec2-metadata-token-ttl-seconds", TOKEN_TTL);
        match self.send(Method::PUT, "latest/api/token", Some(ttl)).await? {
            Ok(response) if response.status == 200 => Ok(Some(response.text())),
            other if self.is_token_needed => Err(match other {
                Ok(response) => anyhow!("the token request failed: status {}", response.status),
                Err(error) => anyhow!("the token request failed: {error}"),
            }),
            _ => Ok(None),
        }
    }

    async fn send(
        &self,
        method: Method,
        path: &str,
        header: Option<(&str, &str)>,
    ) -> Result<Result<HttpResponse, HttpError>> {
        let base = self.base.as_deref().context("the metadata service is disabled by AWS_EC2_METADATA_DISABLED")?;
        let mut request = Request::builder().method(method).uri(format!("{base}/{path}"));
        if let Some((name, value)) = header {
            request = request.header(name, value);
        }
        let request = request.body(Full::default()).with_context(|| format!("{base}/{path}"))?;
        Ok(self.client.send_as_it_is(request, TIMEOUT).await)
    }
}

/// The region becomes part of a host name, so its characters are restricted.
fn identity(document: &str) -> Option<Instance> {
    let document: Value = serde_json::from_str(document).ok()?;
    let text = |name: &str| Some(document.get(name)?.as_str()?.to_owned()).filter(|text| !text.is_empty());
    let region = text("region").filter(|region| region.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-'))?;
    Some(Instance { id: text("instanceId")?, region })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_document_names_instance_and_region() {
        let known = Instance { id: "i-1".to_owned(), region: "eu-central-1".to_owned() };
        assert_eq!(identity(r#"{"instanceId": "i-1", "region": "eu-central-1", "x": null}"#), Some(known));
        for bad in
            ["", "[]", r#"{"region": "a"}"#, r#"{"instanceId": "i", "region": "a.evil.org/"}"#, r#"{"instanceId": 1}"#]
        {
            assert_eq!(identity(bad), None, "{bad}");
        }
    }
}
