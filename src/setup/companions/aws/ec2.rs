//! EC2 API requests.

use super::endpoint;
use super::form;
use super::signature::{Credentials, Message, Scope, authorization, stamp};
use super::variables::Variables;
use super::xml;
use crate::clock::Clock;
use crate::net::HttpClient;
use hyper::Uri;

const VERSION: &str = "2016-11-15";
/// An instance has at most a few dozen volumes, and a page holds a thousand.
const PAGES: usize = 10;

/// The API in one region.
pub struct Ec2<'a> {
    client: &'a HttpClient,
    url: String,
    uri: Uri,
    region: &'a str,
    credentials: Credentials,
}

impl<'a> Ec2<'a> {
    /// Fails if the configured endpoint is invalid.
    pub fn new(
        client: &'a HttpClient,
        variables: &Variables,
        region: &'a str,
        credentials: Credentials,
    ) -> Result<Self, String> {
        let url = endpoint::url(variables, "ec2", region);
        let uri = url.parse::<Uri>().ok().filter(|uri| uri.authority().is_some());
        let uri = uri.ok_or_else(|| format!("AWS_ENDPOINT_URL_EC2 or AWS_ENDPOINT_URL is not a valid URL: {url}"))?;
        Ok(Self { client, url, uri, region, credentials })
    }

    /// Sets tags on resources, overwriting those with the same keys.
    pub async fn create_tags(&self, resources: &[String], tags: &[(&str, &str)]) -> Result<(), String> {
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
    pub async fn volumes_of(&self, instance: &str) -> Result<Vec<String>, String> {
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

    async fn call(&self, action: &str, parameters: &[(&str, &str)]) -> Result<String, String> {
        let mut form = vec![("Action", action), ("Version", VERSION)];
        form.extend(parameters);
        let body = form::encode(&form);
        let moment = stamp(Clock::system().wall());
        let host = self.uri.authority().map_or("", |authority| authority.as_str());
        let mut headers = vec![("content-type", form::TYPE), ("host", host), ("x-amz-date", &moment)];
        headers.extend(self.credentials.token.as_deref().map(|token| ("x-amz-security-token", token)));
        let message = Message { method: "POST", path: self.uri.path(), headers: &headers, body: body.as_bytes() };
        let scope = Scope { region: self.region, service: "ec2" };
        let signed = authorization(&message, &scope, &self.credentials, &moment);
        let signed = signed.map_err(|error| format!("the request cannot be signed: {error}"))?;
        headers.push(("authorization", &signed));
        form::post(self.client, &self.url, &body, &headers).await.map_err(|reason| format!("{action}: {reason}"))
    }
}
