//! Finds the settings of S3 where the tools of AWS find them: in variables, and then in a profile.
//!
//! Not here: getting keys from them (`aws_keys`).

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use ureq::Agent;
use ureq::tls::{PemItem, RootCerts, TlsConfig, parse_pem};

use crate::refusal::Refusal;

/// Where systems keep the CAs that they trust.
const SYSTEM_AUTHORITIES: [&str; 4] = [
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
    "/etc/ssl/cert.pem",
];
/// How long connecting may take, and how long a store may be silent.
const CONNECTING: Duration = Duration::from_secs(10);
const SILENCE: Duration = Duration::from_secs(30);

/// The variables of the process. It has secrets, so it cannot be printed.
pub(super) struct AwsSettings(BTreeMap<String, String>);

/// The settings of one profile.
pub(super) type AwsProfile = BTreeMap<String, String>;

/// Adds the settings of a section. Those that are indented below `s3 =` count like the others.
fn read_section(text: &str, names: &[&str], profile: &mut AwsProfile) -> bool {
    let (mut is_inside, mut is_found) = (false, false);
    for line in text.lines().map(str::trim).filter(|line| !line.starts_with(['#', ';'])) {
        if let Some((name, _)) = line.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
            is_inside = names.contains(&&*Vec::from_iter(name.split_whitespace()).join(" "));
            is_found |= is_inside;
        } else if let Some((name, value)) = line.split_once('=').filter(|(_, value)| is_inside && !value.is_empty()) {
            profile.insert(name.trim().to_ascii_lowercase(), value.trim().to_owned());
        }
    }
    is_found
}

impl AwsSettings {
    pub(super) fn of_process() -> AwsSettings {
        let text = |(name, value): (std::ffi::OsString, std::ffi::OsString)| {
            Some((name.into_string().ok()?, value.into_string().ok()?))
        };
        AwsSettings(std::env::vars_os().filter_map(text).collect())
    }

    /// A secret of Kubernetes often ends with a line break.
    pub(super) fn variable(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(|value| value.trim()).filter(|value| !value.is_empty())
    }

    /// The first of these variables that is set, or else the setting of the profile.
    pub(super) fn find<'a>(&'a self, variables: &[&str], profile: &'a AwsProfile, setting: &str) -> Option<&'a str> {
        variables.iter().find_map(|name| self.variable(name)).or_else(|| profile.get(setting).map(|it| &**it))
    }

    /// Reads the profile as its files have it now.
    pub(super) fn profile(&self) -> Result<AwsProfile, Refusal> {
        let named = self.variable("AWS_PROFILE").or(self.variable("AWS_DEFAULT_PROFILE"));
        let (name, mut profile, mut is_found) = (named.unwrap_or("default"), AwsProfile::new(), false);
        for (variable, file) in
            [("AWS_CONFIG_FILE", ".aws/config"), ("AWS_SHARED_CREDENTIALS_FILE", ".aws/credentials")]
        {
            let given = self.variable(variable).map(PathBuf::from);
            let Some(path) = given.clone().or_else(|| Some(PathBuf::from(self.variable("HOME")?).join(file))) else {
                continue;
            };
            match std::fs::read_to_string(&path) {
                Ok(text) => is_found |= read_section(&text, &[name, &format!("profile {name}")], &mut profile),
                Err(error) if given.is_none() || error.kind() == std::io::ErrorKind::NotFound => {}
                Err(error) => return Err(Refusal::new(format!("{} cannot be read: {error}", path.display()))),
            }
        }
        match is_found || named.is_none() {
            true => Ok(profile),
            false => Err(Refusal::new(format!("there is no AWS profile {name:?}"))
                .with_hint("check AWS_PROFILE, and the files ~/.aws/config and ~/.aws/credentials")),
        }
    }

    pub(super) fn region(&self, profile: &AwsProfile) -> Result<String, Refusal> {
        let region = self.find(&["AWS_REGION", "AWS_DEFAULT_REGION"], profile, "region").unwrap_or("us-east-1");
        match region.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte)) {
            true => Ok(region.to_owned()),
            false => {
                Err(Refusal::new(format!("{region:?} is no region")).with_hint("set AWS_REGION, such as eu-west-1"))
            }
        }
    }

    /// The address of `s3` or `sts`, if that is not the one of AWS.
    pub(super) fn endpoint(&self, service: &str, profile: &AwsProfile) -> Result<Option<String>, Refusal> {
        let own = format!("AWS_ENDPOINT_URL_{}", service.to_ascii_uppercase());
        let Some(url) = self.find(&[&own, "AWS_ENDPOINT_URL"], profile, "endpoint_url") else { return Ok(None) };
        // It may hold a password, so it is not shown.
        match (url.starts_with("http://") || url.starts_with("https://")) && !url.contains(['@', '?', '#', ' ']) {
            true => Ok(Some(format!("{}/", url.trim_end_matches('/')))),
            false => Err(Refusal::new("the endpoint must look like https://HOST:PORT, without a user or a query")
                .with_hint("check AWS_ENDPOINT_URL, or endpoint_url in the profile")),
        }
    }

    /// A client that trusts the CAs of these settings, or else those of the system.
    pub(super) fn agent(&self, profile: &AwsProfile, needs_tls: bool) -> Result<Agent, Refusal> {
        let given = self.find(&["AWS_CA_BUNDLE"], profile, "ca_bundle").or(self.variable("SSL_CERT_FILE"));
        let files = given.map_or(SYSTEM_AUTHORITIES.to_vec(), |file| vec![file]);
        let pem = files.iter().find_map(|file| std::fs::read(file).ok()).unwrap_or_default();
        let certificate = |item| if let PemItem::Certificate(it) = item { Some(it) } else { None };
        let authorities = Vec::from_iter(parse_pem(&pem).map_while(Result::ok).filter_map(certificate));
        if authorities.is_empty() && needs_tls {
            return Err(Refusal::new(format!("no certificate of a CA can be read from {}", files[0]))
                .with_hint("install the package ca-certificates, or name a file with CAs in AWS_CA_BUNDLE"));
        }
        let tls = TlsConfig::builder()
            .root_certs(RootCerts::new_with_certs(&authorities))
            .unversioned_rustls_crypto_provider(Arc::new(gridkv_net::trust::cryptography()));
        let config = Agent::config_builder()
            .tls_config(tls.build())
            .http_status_as_error(false)
            .max_redirects(0)
            .max_idle_connections_per_host(8)
            .user_agent(concat!("gridkv-node/", env!("CARGO_PKG_VERSION")))
            .timeout_resolve(Some(CONNECTING))
            .timeout_connect(Some(CONNECTING))
            .timeout_per_read(Some(SILENCE))
            .timeout_per_write(Some(SILENCE));
        Ok(config.build().new_agent())
    }
}

/// The address of a service of AWS itself.
pub(super) fn endpoint_of_aws(service: &str, region: &str) -> String {
    format!("https://{service}.{region}.amazonaws.com{}/", if region.starts_with("cn-") { ".cn" } else { "" })
}

/// The text of the first element of that name. The replies that are read with it are flat and short.
pub(super) fn xml_text<'a>(xml: &'a str, element: &str) -> Option<&'a str> {
    Some(xml.split_once(&format!("<{element}>"))?.1.split_once('<')?.0.trim())
}

/// Why a request has got no reply. It never has the address, whose query is as good as a key.
pub(super) fn without_address(error: &ureq::Error) -> String {
    match error {
        ureq::Error::BadUri(_) | ureq::Error::RequireHttpsOnly(_) => "its address is not valid".to_owned(),
        ureq::Error::Io(error) => error.to_string(),
        error => error.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_variable_beats_the_profile_and_only_its_own_section_counts() {
        let text =
            "[default]\nregion=a\n[profile  shop] # x\n; region=b\nRegion = c\ns3 =\n  addressing_style = virtual";
        let mut profile = AwsProfile::new();
        assert!(read_section(text, &["shop", "profile shop"], &mut profile));
        assert!(!read_section(text, &["other"], &mut profile));
        assert_eq!(Vec::from_iter(profile.values()), ["virtual", "c"]);
        let with = |name: &str, value: &str| AwsSettings([(name.to_owned(), value.to_owned())].into());
        assert_eq!(with("AWS_REGION", "").region(&profile).unwrap(), "c");
        assert_eq!(with("AWS_DEFAULT_REGION", "d\n").region(&profile).unwrap(), "d");
        assert_eq!(with("AWS_ENDPOINT_URL_S3", "http://h:1").endpoint("s3", &profile).unwrap().unwrap(), "http://h:1/");
        assert_eq!(with("AWS_ENDPOINT_URL_S3", "http://h:1").endpoint("sts", &profile), Ok(None));
        let refusal = with("AWS_ENDPOINT_URL", "http://ann:sesame@h").endpoint("s3", &profile).unwrap_err();
        assert!(!format!("{refusal:?}").contains("sesame"));
    }
}
