//! EC2 API requests.

use super::endpoint;
use super::variables::Variables;
use super::xml;
use crate::types::digest::{hex, sha256};
use anyhow::{Context as _, Result};
use hyper::{Request, Uri};
use reqsign_aws_v4::{Credential, PayloadChecksumMode, PayloadHash, RequestSigner};
use reqsign_core::{Context, SignRequest as _};

const VERSION: &str = "2016-11-15";
/// An instance has at most a few dozen volumes, and a page holds a thousand.
const PAGES: usize = 10;

/// The API in one region.
pub struct Ec2<'a> {
    context: &'a Context,
    uri: Uri,
    signer: RequestSigner,
    credential: Credential,
}

impl<'a> Ec2<'a> {
    /// Fails if the configured endpoint is invalid.
    pub fn new(context: &'a Context, variables: &Variables, region: &str, credential: Credential) -> Result<Self> {
        let url = endpoint::url(variables, "ec2", region);
        let uri = url.parse::<Uri>().ok().filter(|uri| uri.authority().is_some());
        let uri = uri.with_context(|| format!("AWS_ENDPOINT_URL_EC2 or AWS_ENDPOINT_URL is not a valid URL: {url}"))?;
        let signer = RequestSigner::new("ec2", region).with_payload_checksum_mode(PayloadChecksumMode::NoHeader);
        Ok(Self { context, uri, signer, credential })
    }

    /// Sets tags on resources, overwriting those with the same keys.
    pub async fn create_tags(&self, resources: &[String], tags: &[(&str, &str)]) -> Result<()> {
        let mut form: Vec<(String, &str)> = Vec::new();
        for (number, resource) in (1..).zip(resources) {
            form.push((format!("ResourceId.{number}"), resource));
        }
        for (number, (key, value)) in (1..).zip(tags) {
            form.push((format!("Tag.{number}.Key"), key));
            form.push((format!("Tag.{number}.Value"), value));
        }
        let form: Vec<(&str, &str)> = form.iter().map(|(name, value)| (name.as_str(), *value)).collect();
        self.call("CreateTags", &form).await.map(drop)
    }

    /// The volumes that are attached to an instance.
    pub async fn volumes_of(&self, instance: &str) -> Result<Vec<String>> {
        let mut volumes = Vec::new();
        let mut next: Option<String> = None;
        for _ in 0..PAGES {
            let mut form = vec![("Filter.1.Name", "attachment.instance-id"), ("Filter.1.Value.1", instance)];
            form.extend(next.as_deref().map(|next| ("NextToken", next)));
            let response = self.call("DescribeVolumes", &form).await?;
            volumes.extend(xml::texts(&response, "volumeId"));
            next = xml::text(&response, "nextToken");
            if next.is_none() {
                break;
            }
        }
        Ok(volumes)
    }

    async fn call(&self, action: &str, parameters: &[(&str, &str)]) -> Result<String> {
        let mut form = vec![("Action", action), ("Version", VERSION)];
        form.extend(parameters);
        let request = self.signed(form_urlencoded::Serializer::new(String::new()).extend_pairs(form).finish()).await?;
        let response = self.context.http_send_as_string(request).await.with_context(|| action.to_owned())?;
        if response.status().is_success() {
            return Ok(response.into_body());
        }
        let code =
            xml::text(response.body(), "Code").unwrap_or_else(|| format!("status {}", response.status().as_u16()));
        let reason = xml::text(response.body(), "Message").map(|reason| format!(": {reason}")).unwrap_or_default();
        anyhow::bail!("{action}: {code}{reason}")
    }

    async fn signed(&self, form: String) -> Result<Request<bytes::Bytes>> {
        let request =
            Request::post(&self.uri).header("content-type", "application/x-www-form-urlencoded; charset=utf-8");
        let request = request.extension(PayloadHash::new(hex(&sha256(form.as_bytes())))?);
        let (mut head, body) = request.body(form.into())?.into_parts();
        self.signer.sign_request(self.context, &mut head, Some(&self.credential), None).await?;
        Ok(Request::from_parts(head, body))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::net::{HttpClient, HttpOptions};

    /// The expected signature comes from boto3, for the same request with a session token.
    #[tokio::test]
    async fn a_request_is_signed_as_by_boto3() {
        let variables = Variables::from_iter([("AWS_ENDPOINT_URL".to_owned(), "http://127.0.0.1:7480".to_owned())]);
        let context = super::super::context::context(&variables, &HttpClient::new(HttpOptions::default()).into());
        let (access_key_id, secret_access_key) = ("AKIA".to_owned(), "SEC".to_owned());
        let key =
            Credential { access_key_id, secret_access_key, session_token: Some("TT".to_owned()), expires_in: None };
        let mut ec2 = Ec2::new(&context, &variables, "eu-central-1", key).unwrap();
        ec2.signer = ec2.signer.with_time("2026-12-21T02:05:17Z".parse().unwrap());
        let form = "Action=CreateTags&Version=2016-11-15&ResourceId.1=i-1&Tag.1.Key=Role&Tag.1.Value=replica";
        let request = ec2.signed(form.to_owned()).await.unwrap();
        let header = request.headers()["authorization"].to_str().unwrap();
        assert!(
            header.ends_with("Signature=fba7e8adcac5b72149236547cda155f7fcf69bd1ee8f3d41cc96b479f6908b70"),
            "{header}"
        );
    }
}
