//! `patroni_aws` against a mock of AWS. No test may use a default address, because that is a real service.

use super::mock::{Mock, Seen};
use super::{OURS, companion, folder, logged};
use std::process::{Command, Output};

const VOLUMES: &str = "<volumeSet><item><volumeId>vol-NUMBER</volumeId><attachmentSet><item><volumeId>vol-NUMBER</volumeId>\
    </item></attachmentSet></item></volumeSet>";
const KEY: &str =
    r#"{"AccessKeyId": "ID", "SecretAccessKey": "secret", "Token": "session", "Expiration": "2099-01-01T00:00:00Z"}"#;

fn respond(request: &Seen) -> (u16, String) {
    let action = request.body.split('&').next().unwrap_or_default();
    let text = match (request.line.as_str(), action) {
        ("PUT /latest/api/token", _) => "token".to_owned(),
        ("GET /latest/dynamic/instance-identity/document", _) => {
            r#"{"instanceId": "i-1", "region": "eu-central-1"}"#.to_owned()
        }
        ("GET /latest/meta-data/iam/security-credentials/", _) => "the-role".to_owned(),
        ("GET /latest/meta-data/iam/security-credentials/the-role" | "GET /container", _) => KEY.to_owned(),
        ("POST /", "Action=CreateTags") => "<return>true</return>".to_owned(),
        ("POST /", "Action=DescribeVolumes") if request.body.contains("NextToken=a%2Bb") => {
            VOLUMES.replace("NUMBER", "2")
        }
        ("POST /", "Action=DescribeVolumes") => VOLUMES.replace("NUMBER", "1") + "<nextToken>a+b</nextToken>",
        ("POST /", "Action=AssumeRoleWithWebIdentity") => {
            "<AssumeRoleWithWebIdentityResponse><AssumeRoleWithWebIdentityResult><Credentials><AccessKeyId>WEB</AccessKeyId>\
             <SecretAccessKey>s</SecretAccessKey><SessionToken>t</SessionToken><Expiration>2099-01-01T00:00:00Z</Expiration>\
             </Credentials></AssumeRoleWithWebIdentityResult></AssumeRoleWithWebIdentityResponse>"
                .to_owned()
        }
        _ => return (404, String::new()),
    };
    (200, text)
}

/// Every address is that of the mock.
fn aws(mock: &Mock, words: &[&str], environment: &[(&str, &str)]) -> (i32, Vec<String>) {
    let mut command = Command::new(OURS);
    command.env_clear().env("HOME", "/nowhere");
    command.env("AWS_EC2_METADATA_SERVICE_ENDPOINT", mock.url()).env("AWS_ENDPOINT_URL", mock.url());
    command.arg("aws").args(words).envs(environment.iter().copied());
    let Output { status, stderr, .. } = command.output().unwrap();
    (status.code().unwrap(), logged(&String::from_utf8(stderr).unwrap()))
}

fn posts(mock: &Mock) -> Vec<Seen> {
    mock.take().into_iter().filter(|request| request.line == "POST /").collect()
}

#[apply(system_test)]
fn instance_and_volumes_are_tagged() {
    let mock = Mock::start(|request, _| respond(request));
    let (code, log) = aws(&mock, &["on_role_change", "primary", "my cluster&x"], &[]);
    assert_eq!((code, log), (0, vec!["INFO: Found credentials from IAM Role: the-role".to_owned()]));
    let seen = mock.take();
    let metadata: Vec<_> = seen.iter().filter(|request| request.line.starts_with("GET")).collect();
    assert!(metadata.len() == 3 && metadata.iter().all(|request| request.has("x-aws-ec2-metadata-token: token")));
    let posts: Vec<_> = seen.iter().filter(|request| request.line == "POST /").collect();
    // As boto3 sends them for Python Patroni.
    let bodies: Vec<&str> = posts.iter().map(|request| request.body.as_str()).collect();
    let look = "Action=DescribeVolumes&Version=2016-11-15&Filter.1.Name=attachment.instance-id&Filter.1.Value.1=i-1";
    assert_eq!(
        bodies,
        [
            "Action=CreateTags&Version=2016-11-15&ResourceId.1=i-1&Tag.1.Key=Role&Tag.1.Value=primary",
            look,
            &format!("{look}&NextToken=a%2Bb"),
            "Action=CreateTags&Version=2016-11-15&ResourceId.1=vol-1&ResourceId.2=vol-2&Tag.1.Key=Name\
             &Tag.1.Value=spilo_my+cluster%26x&Tag.2.Key=Role&Tag.2.Value=primary&Tag.3.Key=Instance&Tag.3.Value=i-1",
        ]
    );
    for request in posts {
        assert!(request.has("x-amz-security-token: session"));
        let signed = "SignedHeaders=content-type;host;x-amz-date;x-amz-security-token, Signature=";
        assert!(request.headers.contains("authorization: AWS4-HMAC-SHA256 Credential=ID/"), "{}", request.headers);
        assert!(request.headers.contains(&format!("/eu-central-1/ec2/aws4_request, {signed}")), "{}", request.headers);
    }
}

#[apply(system_test)]
fn a_refusal_is_logged_and_tried_again() {
    let mock = Mock::start(|request, number| match number {
        2 | 3 => {
            (503, "<Errors><Error><Code>Busy</Code><Message>Later &amp; slower</Message></Error></Errors>".to_owned())
        }
        _ => respond(request),
    });
    let (code, log) =
        aws(&mock, &["on_start", "replica", "a"], &[("AWS_ACCESS_KEY_ID", "A"), ("AWS_SECRET_ACCESS_KEY", "B")]);
    let expected_log =
        ["INFO: Found credentials in environment variables.", "WARNING: CreateTags: Busy: Later & slower"];
    assert_eq!((code, log), (0, expected_log.map(str::to_owned).to_vec()));
    assert_eq!(posts(&mock).len(), 6);
}

#[apply(system_test)]
fn elsewhere_than_on_ec2_nothing_is_done() {
    let not_found = Mock::start(|_, _| (404, String::new()));
    let nothing = (0, vec!["ERROR: cannot query AWS meta-data".to_owned()]);
    assert_eq!(aws(&not_found, &["on_stop", "replica", "a"], &[]), nothing);
    let mock = Mock::start(|request, _| respond(request));
    assert_eq!(aws(&mock, &["on_stop", "replica", "a"], &[("AWS_EC2_METADATA_DISABLED", "true")]), nothing);
    assert!(mock.take().is_empty());
    let odd = Mock::start(|_, _| (200, "{}".to_owned()));
    let odd = aws(&odd, &["on_stop", "replica", "a"], &[]);
    assert_eq!(odd, (0, vec!["ERROR: unable to fetch instance id and region from AWS meta-data".to_owned()]));
}

#[apply(system_test)]
fn credentials_are_looked_for_in_the_order_of_boto3() {
    let home = folder("aws");
    let token = home.join("token");
    std::fs::write(&token, "web-token\n").unwrap();
    std::fs::create_dir(home.join(".aws")).unwrap();
    std::fs::write(
        home.join(".aws/credentials"),
        "[default]\naws_access_key_id = FILE\naws_secret_access_key = s\n[half]\naws_access_key_id = HALF\n",
    )
    .unwrap();
    std::fs::write(home.join(".aws/config"), "[profile other]\nrole_arn = arn:aws:iam::1:role/x\n").unwrap();
    let mock = Mock::start(|request, _| respond(request));
    let container = mock.url() + "/container";
    let home_variable = ("HOME", home.to_str().unwrap());
    let container_variable = ("AWS_CONTAINER_CREDENTIALS_FULL_URI", container.as_str());
    let web = [("AWS_WEB_IDENTITY_TOKEN_FILE", token.to_str().unwrap()), ("AWS_ROLE_ARN", "arn:aws:iam::1:role/x")];
    let own = [("AWS_ACCESS_KEY_ID", "OWN"), ("AWS_SECRET_ACCESS_KEY", "s")];
    for (environment, wanted) in [
        (vec![container_variable], "ID"),
        (vec![container_variable, home_variable], "FILE"),
        (vec![container_variable, home_variable, web[0], web[1]], "WEB"),
        (vec![container_variable, home_variable, web[0], web[1], own[0], own[1]], "OWN"),
    ] {
        let (code, log) = aws(&mock, &["on_start", "replica", "a"], &environment);
        let last = posts(&mock).pop().unwrap();
        assert!(code == 0 && last.headers.contains(&format!("Credential={wanted}/")), "{wanted}: {log:?} {last:?}");
    }
    for (profile, reason) in [("half", "lacks aws_secret_access_key"), ("other", "has role_arn, which")] {
        let (code, log) = aws(&mock, &["on_start", "replica", "a"], &[home_variable, ("AWS_PROFILE", profile)]);
        assert!(code == 1 && log[0].contains(reason), "{log:?}");
    }
    aws(&mock, &["on_start", "replica", "a"], &[own[0], own[1], ("AWS_SECURITY_TOKEN", "older")]);
    assert!(posts(&mock).pop().unwrap().has("x-amz-security-token: older"));
    let (code, log) = aws(&mock, &["on_start", "replica", "a"], &own[..1]);
    assert!(code == 1 && log[0].contains("AWS_SECRET_ACCESS_KEY is missing"), "{log:?}");
    std::fs::remove_dir_all(home).ok();
}

#[apply(system_test)]
fn wrong_arguments_have_the_response_of_python_patroni() {
    let folder = folder("aws-usage");
    let mock = Mock::start(|_, _| (404, String::new()));
    for program in companion(&folder, "patroni_aws") {
        for words in [&["on_restart", "replica", "a"][..], &["on_start", "replica"], &[], &["on_start", "a", "b", "c"]]
        {
            // Python's version supports only the real addresses. With these arguments it connects to none.
            let mut command = Command::new(&program);
            command.args(words).env("AWS_EC2_METADATA_DISABLED", "true");
            command.env("AWS_EC2_METADATA_SERVICE_ENDPOINT", mock.url()).env("AWS_ENDPOINT_URL", mock.url());
            let output = command.output().unwrap();
            let stderr = String::from_utf8(output.stderr).unwrap();
            if stderr.contains("No module named 'boto3'") {
                // Python's version is compared only if it can run.
                continue;
            }
            let usage = format!("Usage: {} action role name\n", program.display());
            assert_eq!((output.status.code(), stderr), (Some(1), usage), "{words:?}");
        }
    }
    assert!(mock.take().is_empty());
    std::fs::remove_dir_all(folder).ok();
}
