//! Finds AWS credentials, in boto3's search order.

use super::super::log::Log;
use super::endpoint;
use super::metadata::Metadata;
use super::variables::Variables;
use anyhow::{Context as _, Result, bail, ensure};
use hyper::Uri;
use reqsign_aws_v4::{
    AssumeRoleWithWebIdentityCredentialProvider as WebIdentity, Credential, ECSCredentialProvider,
    EnvCredentialProvider, ProfileCredentialProvider, SharedConfig,
};
use reqsign_core::{Context, ProvideCredential as _};
use serde_json::Value;

/// Profile keys for external credential sources, which are not supported.
const ELSEWHERE: [&str; 5] = ["role_arn", "sso_session", "sso_start_url", "credential_process", "login_session"];
/// The base for a relative credentials URI, and the hosts that are trusted without TLS.
const CONTAINER: &str = "http://169.254.170.2";
const TRUSTED_HOSTS: [&str; 6] =
    ["169.254.170.2", "169.254.170.23", "[fd00:ec2::23]", "localhost", "127.0.0.1", "[::1]"];
const ROLES: &str = "latest/meta-data/iam/security-credentials/";

/// Returns the first credentials found. reqsign's own chain has another order, and would go on to the instance's role
/// after an error, which would tag with an identity that the operator has not chosen.
pub async fn find(
    variables: &Variables,
    context: &Context,
    metadata: &mut Metadata<'_>,
    region: &str,
    log: &Log,
) -> Result<Credential> {
    if let Some(found) = EnvCredentialProvider::new().provide_credential(context).await? {
        log.info("Found credentials in environment variables.");
        return Ok(found);
    }
    ensure!(variables.get("AWS_ACCESS_KEY_ID").is_none(), "AWS_ACCESS_KEY_ID is set, AWS_SECRET_ACCESS_KEY is missing");
    let profile = SharedConfig::new().load(context).await.context("Correct ~/.aws/config or ~/.aws/credentials")?;
    let session = variables.get("AWS_ROLE_SESSION_NAME").unwrap_or("patroni_aws").to_owned();
    let web =
        WebIdentity::new().with_sts_endpoint(endpoint::url(variables, "sts", region)).with_role_session_name(session);
    if let Some(found) = web.provide_credential(context).await.context("AssumeRoleWithWebIdentity")? {
        log.info("Found credentials by web identity.");
        return Ok(found);
    }
    let name = profile.name();
    if let Some(found) = ProfileCredentialProvider::new().provide_credential(context).await? {
        log.info(format_args!("Found credentials in the profile {name}."));
        let session_token = profile.get("aws_security_token").map(str::to_owned).or(found.session_token.clone());
        return Ok(Credential { session_token, ..found });
    }
    ensure!(profile.get("aws_access_key_id").is_none(), "The profile {name} lacks aws_secret_access_key");
    if let Some(url) = container_url(variables)? {
        let found = ECSCredentialProvider::new().with_endpoint(&url).provide_credential(context).await;
        let failure = || format!("The container's credentials cannot be fetched from {url}");
        return found.with_context(failure)?.with_context(failure);
    }
    if let Some(key) = ELSEWHERE.into_iter().find(|key| profile.get(key).is_some()) {
        bail!(
            "The profile {name} has {key}, which is not supported: give it aws_access_key_id and \
             aws_secret_access_key, or select another profile with AWS_PROFILE"
        );
    }
    of_instance(metadata, log).await.context(
        "Unable to locate credentials: give the instance a role, or set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY",
    )
}

/// The container credentials endpoint, if configured. It must be a trusted host or use TLS.
fn container_url(variables: &Variables) -> Result<Option<String>> {
    if let Some(path) = variables.get("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI") {
        return Ok(Some(format!("{CONTAINER}/{}", path.trim_start_matches('/'))));
    }
    let Some(url) = variables.get("AWS_CONTAINER_CREDENTIALS_FULL_URI") else { return Ok(None) };
    let uri: Uri = url.parse().with_context(|| format!("AWS_CONTAINER_CREDENTIALS_FULL_URI {url}"))?;
    if uri.scheme_str() == Some("https") || uri.host().is_some_and(|host| TRUSTED_HOSTS.contains(&host)) {
        return Ok(Some(url.to_owned()));
    }
    bail!("AWS_CONTAINER_CREDENTIALS_FULL_URI {url}: it must use https:// or refer to this host")
}

async fn of_instance(metadata: &mut Metadata<'_>, log: &Log) -> Result<Credential> {
    let role = metadata.get(ROLES).await?;
    let role = role.lines().next().unwrap_or_default().trim();
    let response = metadata.get(&format!("{ROLES}{role}")).await?;
    let json: Value = serde_json::from_str(&response).unwrap_or_default();
    let found = of_json(&json).with_context(|| {
        let reason = json.get("Message").and_then(Value::as_str).unwrap_or("the response lacks them");
        format!("the role {role} has no credentials: {reason}")
    })?;
    log.info(format_args!("Found credentials from IAM Role: {role}"));
    Ok(found)
}

fn of_json(json: &Value) -> Option<Credential> {
    let text = |name: &str| json.get(name)?.as_str().map(str::to_owned);
    let (access_key_id, secret_access_key) = (text("AccessKeyId")?, text("SecretAccessKey")?);
    Some(Credential { access_key_id, secret_access_key, session_token: Some(text("Token")?), expires_in: None })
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
            assert_eq!(container_url(&variables(&[(full, good)])).unwrap(), Some(good.to_owned()));
        }
        for bad in ["http://example.org/x", "http://127.0.0.1.example.org/", "x", "http://localhost@example.org/"] {
            assert!(container_url(&variables(&[(full, bad)])).is_err(), "{bad}");
        }
        let relative = variables(&[("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI", "/v2/x?id=1")]);
        assert_eq!(container_url(&relative).unwrap(), Some("http://169.254.170.2/v2/x?id=1".to_owned()));
        assert_eq!(container_url(&variables(&[])).unwrap(), None);
    }
}
