//! Gets the keys for S3 from the first of these: variables, a pod's web identity, the profile, a pod's agent.
//!
//! It asks no address that the settings do not name, except the token service of AWS.

use std::process::{Command, Stdio};

use gridkv_net::line::OneLine;
use rusty_s3::Credentials;
use serde_json::Value;
use ureq::Agent;

use super::aws_settings::{AwsProfile, AwsSettings, endpoint_of_aws, without_address, xml_text};
use crate::refusal::Refusal;

const NO_KEYS: &str = "set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or AWS_PROFILE. For a role of the machine or \
    for single sign-on, give the profile a credential_process, such as `aws configure export-credentials`";

fn keys_of(key: Option<&str>, secret: Option<&str>, token: Option<&str>) -> Option<Credentials> {
    Some(match token {
        Some(token) => Credentials::new_with_token(key?, secret?, token),
        None => Credentials::new(key?, secret?),
    })
}

fn keys_in_json(bytes: &[u8]) -> Option<Credentials> {
    let all: Value = serde_json::from_slice(bytes).ok()?;
    let token = all["SessionToken"].as_str().or(all["Token"].as_str());
    keys_of(all["AccessKeyId"].as_str(), all["SecretAccessKey"].as_str(), token)
}

fn read_token(path: &str) -> Result<String, Refusal> {
    let token = std::fs::read_to_string(path);
    token.map(|it| it.trim().to_owned()).map_err(|error| Refusal::new(format!("{path} cannot be read: {error}")))
}

/// Files are read anew each time, because their keys and tokens are replaced.
pub(super) fn fetch(settings: &AwsSettings, agent: &Agent) -> Result<Credentials, Refusal> {
    let (profile, variable) = (settings.profile()?, |name| settings.variable(name));
    let setting = |name: &str| profile.get(name).map(|it| &**it);
    if let Some(key) = variable("AWS_ACCESS_KEY_ID") {
        return keys_of(Some(key), variable("AWS_SECRET_ACCESS_KEY"), variable("AWS_SESSION_TOKEN")).ok_or_else(|| {
            Refusal::new("AWS_ACCESS_KEY_ID is set, and AWS_SECRET_ACCESS_KEY is not").with_hint(NO_KEYS)
        });
    }
    if let Some(file) = settings.find(&["AWS_WEB_IDENTITY_TOKEN_FILE"], &profile, "web_identity_token_file") {
        return assume_role(settings, &profile, agent, &read_token(file)?);
    }
    let of_profile =
        keys_of(setting("aws_access_key_id"), setting("aws_secret_access_key"), setting("aws_session_token"));
    if let Some(keys) = of_profile {
        return Ok(keys);
    }
    if let Some(line) = setting("credential_process") {
        let output = Command::new("sh").args(["-c", line]).stdin(Stdio::null()).stderr(Stdio::inherit()).output();
        let keys = output.ok().filter(|it| it.status.success()).and_then(|it| keys_in_json(&it.stdout));
        return keys.ok_or_else(|| Refusal::new("the credential_process of the profile has given no keys"));
    }
    let Some(url) = variable("AWS_CONTAINER_CREDENTIALS_FULL_URI") else {
        return Err(Refusal::new("there are no keys for S3").with_hint(NO_KEYS));
    };
    let token = variable("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE").map(read_token).transpose()?;
    let token = token.as_deref().or(variable("AWS_CONTAINER_AUTHORIZATION_TOKEN"));
    let request = agent.get(url).config().proxy(None).build();
    let request = token.into_iter().fold(request, |request, token| request.header("authorization", token));
    let failed = |why| Refusal::new(format!("AWS_CONTAINER_CREDENTIALS_FULL_URI has given no keys: {why}"));
    let mut reply = request.call().map_err(|error| failed(without_address(&error)))?;
    keys_in_json(&reply.body_mut().read_to_vec().unwrap_or_default()).ok_or_else(|| failed(reply.status().to_string()))
}

fn assume_role(
    settings: &AwsSettings,
    profile: &AwsProfile,
    agent: &Agent,
    token: &str,
) -> Result<Credentials, Refusal> {
    let role = settings.find(&["AWS_ROLE_ARN"], profile, "role_arn");
    let role = role.ok_or_else(|| Refusal::new("a web identity needs a role").with_hint("set AWS_ROLE_ARN"))?;
    let url = settings.endpoint("sts", profile)?.unwrap_or(endpoint_of_aws("sts", &settings.region(profile)?));
    let failed = |why: &str| {
        let why = if token.is_empty() { why.to_owned() } else { why.replace(token, "…") };
        Refusal::new(format!("{url} has given no keys for {role}: {}", OneLine(why)))
            .with_hint("check that the role trusts the pod's service account")
    };
    let form = [
        ("Action", "AssumeRoleWithWebIdentity"),
        ("Version", "2011-06-15"),
        ("RoleArn", role),
        (
            "RoleSessionName",
            settings.find(&["AWS_ROLE_SESSION_NAME"], profile, "role_session_name").unwrap_or("gridkv"),
        ),
        ("WebIdentityToken", token),
    ];
    let mut reply = agent.post(&url).send_form(form).map_err(|error| failed(&without_address(&error)))?;
    let xml = reply.body_mut().read_to_string().map_err(|error| failed(&without_address(&error)))?;
    let text = |element| xml_text(&xml, element);
    keys_of(text("AccessKeyId"), text("SecretAccessKey"), text("SessionToken"))
        .ok_or_else(|| failed(&format!("{} {}", reply.status(), text("Message").unwrap_or_default())))
}
