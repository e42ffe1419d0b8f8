//! An S3 client configured by the usual `AWS_*` environment variables.

use std::time::Duration;

use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey as Key};
use object_store::{BackoffConfig, ClientConfigKey, RetryConfig};
use reqwest::Url;

use crate::error::Error;
use crate::options::Options;

/// About a second between attempts, so that their number is a time.
const BACKOFF: BackoffConfig = BackoffConfig {
    init_backoff: Duration::from_secs(1),
    max_backoff: Duration::from_millis(1500),
    base: 2.0,
};

/// Returns a client that waits out an outage, and one that fails within seconds.
pub(super) fn open(bucket: &str, options: &Options) -> Result<(AmazonS3, AmazonS3), Error> {
    // Fails only if the process has a provider already.
    #[expect(deprecated, reason = "ring has no post-quantum algorithms, but needs only a C compiler")]
    let _ = rustls::crypto::ring::default_provider().install_default();
    let builder = configure(AmazonS3Builder::from_env(), bucket, options.s3_instance_role)?;
    let request_timeout = builder.get_config_value(&Key::Client(ClientConfigKey::Timeout));
    let request_timeout = request_timeout.and_then(|text| humantime::parse_duration(&text).ok());
    // The library counts from the first attempt, so a stalled request would use up the time for its retries.
    let retry_timeout = request_timeout.unwrap_or_default().saturating_add(options.timeout());
    let build = |max_retries, backoff| {
        let builder = builder.clone().with_retry(RetryConfig { backoff, max_retries, retry_timeout });
        builder.build().map_err(|error| Error::storage(format!("s3://{bucket}"), &error))
    };
    Ok((build(options.timeout().as_secs() as usize, BACKOFF)?, build(5, BackoffConfig::default())?))
}

/// Checks the settings first: the library panics on some that do not fit into a URL or a header.
fn configure(
    mut builder: AmazonS3Builder,
    bucket: &str,
    instance_role: bool,
) -> Result<AmazonS3Builder, Error> {
    // A variable that was filled from a file has that file's line end.
    for key in [Key::AccessKeyId, Key::SecretAccessKey, Key::Token] {
        if let Some(value) = builder.get_config_value(&key) {
            builder = builder.with_config(key, value.trim_end_matches(['\r', '\n']));
        }
    }
    let get = |key| builder.get_config_value(&key);
    let invalid =
        |reason: &str| Error::Storage { location: format!("s3://{bucket}"), reason: reason.to_owned() };
    let is_name = |name: &str| {
        !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte))
    };
    if !is_name(bucket) {
        return Err(invalid("the bucket name is invalid"));
    }
    if get(Key::Region).is_some_and(|region| !is_name(&region)) {
        return Err(invalid("AWS_REGION is invalid"));
    }
    let is_printable = |text: &str| text.bytes().all(|byte| byte.is_ascii_graphic());
    if [Key::AccessKeyId, Key::Token].into_iter().filter_map(get).any(|text| !is_printable(&text)) {
        return Err(invalid("AWS_ACCESS_KEY_ID or AWS_SESSION_TOKEN contains a space or a line break"));
    }
    // Without any of these the library would ask the EC2 metadata service, which elsewhere ends in a slow, obscure error.
    let sources: [&[Key]; 4] = [
        &[Key::AccessKeyId, Key::SecretAccessKey],
        &[Key::WebIdentityTokenFile, Key::RoleArn],
        &[Key::ContainerCredentialsRelativeUri],
        &[Key::ContainerCredentialsFullUri, Key::ContainerAuthorizationTokenFile],
    ];
    if !instance_role && !sources.iter().any(|keys| keys.iter().all(|&key| get(key).is_some())) {
        return Err(Error::NoCredentials);
    }
    let is_http = match get(Key::S3Endpoint).or_else(|| get(Key::Endpoint)) {
        None => false,
        Some(endpoint) => match endpoint.split_once("://") {
            Some((scheme @ ("http" | "https"), _))
                if is_printable(&endpoint) && Url::parse(&endpoint).is_ok() =>
            {
                scheme == "http"
            }
            _ => return Err(invalid("AWS_ENDPOINT_URL must be an http:// or https:// URL")),
        },
    };
    Ok(builder.with_bucket_name(bucket).with_allow_http(is_http))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_lose_their_line_end() {
        let keys = [Key::AccessKeyId, Key::SecretAccessKey, Key::Token];
        let builder = AmazonS3Builder::new().with_endpoint("http://127.0.0.1:8333");
        let builder = keys.into_iter().fold(builder, |builder, key| builder.with_config(key, "test\r\n"));
        let builder = configure(builder, "backups", false).unwrap();
        assert_eq!(keys.map(|key| builder.get_config_value(&key).unwrap()), ["test"; 3]);
    }

    /// No client is built, so nothing is contacted.
    #[test]
    fn bad_settings_are_named() {
        let anonymous = || AmazonS3Builder::new().with_endpoint("http://127.0.0.1:8333");
        let valid = || anonymous().with_access_key_id("test").with_secret_access_key("test");
        assert!(configure(valid(), "backups", false).is_ok());
        for (builder, bucket, message) in [
            (anonymous(), "backups", "no S3 credentials"),
            (valid(), "my backups", "bucket name"),
            (valid(), "", "bucket name"),
            (valid().with_endpoint("127.0.0.1:8333"), "backups", "AWS_ENDPOINT_URL"),
            (valid().with_region("eu west"), "backups", "AWS_REGION"),
            (valid().with_access_key_id("te\nst"), "backups", "line break"),
        ] {
            let error = configure(builder, bucket, false).unwrap_err().to_string();
            assert!(error.contains(message), "{error}");
        }
    }
}
