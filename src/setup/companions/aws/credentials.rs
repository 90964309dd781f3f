//! Finds AWS credentials, in boto3's search order.

use super::super::log::Log;
use super::endpoint;
use super::form;
use super::metadata::Metadata;
use super::profile::Profile;
use super::signature::Credentials;
use super::variables::Variables;
use super::xml;
use crate::net::HttpClient;
use http_body_util::Full;
use hyper::{Request, Uri};
use serde_json::Value;
use std::time::Duration;

/// For the container credentials endpoint.
const TIMEOUT: Duration = Duration::from_secs(2);
/// The base for a relative credentials URI, and the hosts that are trusted without TLS.
const CONTAINER: &str = "http://169.254.170.2";
const TRUSTED_HOSTS: [&str; 6] =
    ["169.254.170.2", "169.254.170.23", "[fd00:ec2::23]", "localhost", "127.0.0.1", "[::1]"];
const ROLES: &str = "latest/meta-data/iam/security-credentials/";

/// Returns the first credentials found. The error explains what is missing.
pub async fn find(
    variables: &Variables,
    client: &HttpClient,
    metadata: &mut Metadata<'_>,
    region: &str,
    log: &Log,
) -> Result<Credentials, String> {
    if let Some(found) = of_environment(variables)? {
        log.info("Found credentials in environment variables.");
        return Ok(found);
    }
    if let (Some(file), Some(role)) = (variables.get("AWS_WEB_IDENTITY_TOKEN_FILE"), variables.get("AWS_ROLE_ARN")) {
        let found = by_web_identity(variables, client, region, file, role).await?;
        log.info("Found credentials by web identity.");
        return Ok(found);
    }
    let profiles = Profile::chosen(variables);
    if let Some(found) = of_profile(&profiles, log)? {
        return Ok(found);
    }
    if let Some(url) = container_url(variables)? {
        return of_container(variables, client, &url).await;
    }
    if let Some((profile, key)) = profiles.iter().find_map(|profile| Some((profile, profile.elsewhere()?))) {
        return Err(format!(
            "The profile {} in {} has {key}, which is not supported: give it aws_access_key_id and \
             aws_secret_access_key, or select another profile with AWS_PROFILE",
            profile.name,
            profile.file.display()
        ));
    }
    of_instance(metadata, log).await.map_err(|reason| {
        format!("Unable to locate credentials: give the instance a role, or set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY\n{reason}")
    })
}

fn of_environment(variables: &Variables) -> Result<Option<Credentials>, String> {
    let Some(id) = variables.get("AWS_ACCESS_KEY_ID") else { return Ok(None) };
    let secret =
        variables.get("AWS_SECRET_ACCESS_KEY").ok_or("AWS_ACCESS_KEY_ID is set, AWS_SECRET_ACCESS_KEY is missing")?;
    let token = variables.get("AWS_SECURITY_TOKEN").or_else(|| variables.get("AWS_SESSION_TOKEN"));
    Ok(Some(Credentials { id: id.to_owned(), secret: secret.to_owned(), token: token.map(str::to_owned) }))
}

fn of_profile(profiles: &[Profile], log: &Log) -> Result<Option<Credentials>, String> {
    for profile in profiles {
        let Some(id) = profile.get("aws_access_key_id") else { continue };
        let file = profile.file.display();
        let secret = profile.get("aws_secret_access_key");
        let secret =
            secret.ok_or_else(|| format!("The profile {} in {file} lacks aws_secret_access_key", profile.name))?;
        let token = profile.get("aws_security_token").or_else(|| profile.get("aws_session_token"));
        log.info(format_args!("Found credentials in shared credentials file: {file}"));
        return Ok(Some(Credentials { id: id.to_owned(), secret: secret.to_owned(), token: token.map(str::to_owned) }));
    }
    Ok(None)
}

/// Exchanges a Kubernetes service account token for the credentials of a role.
async fn by_web_identity(
    variables: &Variables,
    client: &HttpClient,
    region: &str,
    file: &str,
    role: &str,
) -> Result<Credentials, String> {
    let token =
        std::fs::read_to_string(file).map_err(|error| format!("AWS_WEB_IDENTITY_TOKEN_FILE {file}: {error}"))?;
    let session = variables.get("AWS_ROLE_SESSION_NAME").unwrap_or("patroni_aws");
    let form = [
        ("Action", "AssumeRoleWithWebIdentity"),
        ("Version", "2011-06-15"),
        ("RoleArn", role),
        ("RoleSessionName", session),
        ("WebIdentityToken", token.trim()),
    ];
    let url = endpoint::url(variables, "sts", region);
    let response = form::post(client, &url, &form::encode(&form), &[("content-type", form::TYPE)]).await;
    let response = response.map_err(|reason| format!("AssumeRoleWithWebIdentity: {reason}"))?;
    let text = |name| {
        xml::text(&response, name).ok_or_else(|| format!("AssumeRoleWithWebIdentity: the response lacks {name}"))
    };
    Ok(Credentials { id: text("AccessKeyId")?, secret: text("SecretAccessKey")?, token: Some(text("SessionToken")?) })
}

/// The container credentials endpoint, if configured. It must be a trusted host or use TLS.
fn container_url(variables: &Variables) -> Result<Option<String>, String> {
    if let Some(path) = variables.get("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI") {
        return Ok(Some(format!("{CONTAINER}/{}", path.trim_start_matches('/'))));
    }
    let Some(url) = variables.get("AWS_CONTAINER_CREDENTIALS_FULL_URI") else { return Ok(None) };
    let uri: Uri = url.parse().map_err(|error| format!("AWS_CONTAINER_CREDENTIALS_FULL_URI {url}: {error}"))?;
    if uri.scheme_str() == Some("https") || uri.host().is_some_and(|host| TRUSTED_HOSTS.contains(&host)) {
        return Ok(Some(url.to_owned()));
    }
    Err(format!("AWS_CONTAINER_CREDENTIALS_FULL_URI {url}: it must use https:// or refer to this host"))
}

async fn of_container(variables: &Variables, client: &HttpClient, url: &str) -> Result<Credentials, String> {
    let failed = |reason: String| format!("The container's credentials cannot be fetched from {url}: {reason}");
    let token = match variables.get("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE") {
        Some(file) => Some(std::fs::read_to_string(file).map_err(|error| failed(format!("{file}: {error}")))?),
        None => variables.get("AWS_CONTAINER_AUTHORIZATION_TOKEN").map(str::to_owned),
    };
    let mut request = Request::builder().uri(url).header("accept", "application/json");
    if let Some(token) = token {
        request = request.header("authorization", token);
    }
    let request = request.body(Full::default()).map_err(|error| failed(error.to_string()))?;
    let response = client.send_as_it_is(request, TIMEOUT).await.map_err(|error| failed(error.to_string()))?;
    response
        .json()
        .as_ref()
        .and_then(of_json)
        .ok_or_else(|| failed(format!("status {}, and no credentials", response.status)))
}

async fn of_instance(metadata: &mut Metadata<'_>, log: &Log) -> Result<Credentials, String> {
    let role = metadata.get(ROLES).await?;
    let role = role.lines().next().unwrap_or_default().trim();
    let response = metadata.get(&format!("{ROLES}{role}")).await?;
    let json: Value = serde_json::from_str(&response).unwrap_or_default();
    let found = of_json(&json).ok_or_else(|| {
        let reason = json.get("Message").and_then(Value::as_str).unwrap_or("the response lacks them");
        format!("the role {role} has no credentials: {reason}")
    })?;
    log.info(format_args!("Found credentials from IAM Role: {role}"));
    Ok(found)
}

fn of_json(json: &Value) -> Option<Credentials> {
    let text = |name: &str| json.get(name)?.as_str().map(str::to_owned);
    Some(Credentials { id: text("AccessKeyId")?, secret: text("SecretAccessKey")?, token: Some(text("Token")?) })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn variables(pairs: &[(&str, &str)]) -> Variables {
        pairs.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
    }

    #[test]
    fn a_container_asks_only_its_own_host_or_with_tls() {
        let full = "AWS_CONTAINER_CREDENTIALS_FULL_URI";
        for good in ["http://127.0.0.1:1/x", "http://[::1]/", "https://example.org/x", "http://169.254.170.23/v1"] {
            assert_eq!(container_url(&variables(&[(full, good)])), Ok(Some(good.to_owned())));
        }
        for bad in ["http://example.org/x", "http://127.0.0.1.example.org/", "x", "http://localhost@example.org/"] {
            assert!(container_url(&variables(&[(full, bad)])).is_err(), "{bad}");
        }
        let relative = variables(&[("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI", "/v2/x?id=1")]);
        assert_eq!(container_url(&relative), Ok(Some("http://169.254.170.2/v2/x?id=1".to_owned())));
        assert_eq!(container_url(&variables(&[])), Ok(None));
    }

    #[test]
    fn half_a_key_is_an_error() {
        assert!(of_environment(&variables(&[("AWS_ACCESS_KEY_ID", "a")])).is_err());
        let both = variables(&[("AWS_ACCESS_KEY_ID", "a"), ("AWS_SECRET_ACCESS_KEY", "b"), ("AWS_SESSION_TOKEN", "c")]);
        let found = of_environment(&both).ok().flatten().unwrap();
        assert_eq!((found.id.as_str(), found.secret.as_str(), found.token.as_deref()), ("a", "b", Some("c")));
    }
}
