//! An S3 client configured by the usual `AWS_*` environment variables.

use object_store::RetryConfig;
use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey as Key};
use reqwest::Url;

use crate::error::Error;
use crate::options::Options;

pub(super) fn open(bucket: &str, options: &Options) -> Result<AmazonS3, Error> {
    // Fails only if the process has a provider already.
    #[expect(deprecated, reason = "ring has no post-quantum algorithms, but needs only a C compiler")]
    let _ = rustls::crypto::ring::default_provider().install_default();
    let retry = RetryConfig { retry_timeout: options.timeout(), ..RetryConfig::default() };
    let builder = configure(AmazonS3Builder::from_env(), bucket, options.s3_instance_role)?;
    builder.with_retry(retry).build().map_err(|error| Error::storage(format!("s3://{bucket}"), &error))
}

/// Checks the settings first: the library panics on some that do not fit into a URL or a header.
fn configure(builder: AmazonS3Builder, bucket: &str, instance_role: bool) -> Result<AmazonS3Builder, Error> {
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
            (valid().with_access_key_id("test\n"), "backups", "line break"),
        ] {
            let error = configure(builder, bucket, false).unwrap_err().to_string();
            assert!(error.contains(message), "{error}");
        }
    }
}
