//! The settings of an S3 store, checked: `object_store` panics at a bad URL or header.
//!
//! An error names the variable and never its value, which may be a secret.

use std::ffi::OsString;

use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey as Key};

use crate::ArchiveError;

/// A builder for the bucket, with the settings in the variables that begin with `AWS_`.
pub(crate) fn builder(
    bucket: &str,
    variables: impl IntoIterator<Item = (OsString, OsString)>,
) -> Result<AmazonS3Builder, ArchiveError> {
    let mut builder = AmazonS3Builder::new();
    for (name, value) in variables {
        let Some(name) = name.to_str().filter(|name| name.starts_with("AWS_")) else { continue };
        let Ok(key) = name.to_ascii_lowercase().parse() else { continue };
        let refusal = |wanted| ArchiveError::S3Setting { name: name.to_owned(), wanted };
        // A Secret that was made with `echo` ends with a line break.
        let value = value.to_str().ok_or_else(|| refusal("text in UTF-8"))?.trim();
        if value.is_empty() && matches!(key, Key::Token | Key::Region | Key::DefaultRegion) {
            continue;
        }
        check(key, value).map_err(refusal)?;
        builder = builder.with_config(key, value);
    }
    // Ceph names the bucket of a tenant as `tenant:bucket`. Such a name cannot be part of a host name.
    let others = if endpoint(&builder).is_some() { "-_.:" } else { "-_." };
    if !has_only(bucket, others) {
        return Err(ArchiveError::S3Bucket);
    }
    Ok(builder.with_bucket_name(bucket))
}

/// The URL of a store other than Amazon's.
pub(crate) fn endpoint(builder: &AmazonS3Builder) -> Option<String> {
    [Key::S3Endpoint, Key::Endpoint].iter().find_map(|key| builder.get_config_value(key))
}

/// Validates the value of one S3 setting. The error says what the value must be.
fn check(key: Key, value: &str) -> Result<(), &'static str> {
    match key {
        Key::Endpoint | Key::S3Endpoint | Key::StsEndpoint | Key::MetadataEndpoint if !is_url(value) => {
            Err("a URL such as https://s3.example.com:9000, without quotes or a login; for Amazon, remove the variable")
        }
        Key::Region | Key::DefaultRegion if !has_only(value, "-_.") => Err("a name such as eu-west-1, without quotes"),
        _ if value.contains(char::is_control) => Err("one line, without control characters"),
        _ => Ok(()),
    }
}

fn is_url(text: &str) -> bool {
    let Some((_, rest)) = text.split_once("://") else { return false };
    let (host, path) = rest.split_once('/').unwrap_or((rest, ""));
    let is_plain = !host.is_empty() && has_only(host, "-_.:[]") && has_only(path, "-_.:~/%+=,@");
    is_plain && reqwest::Url::parse(text).is_ok_and(|url| matches!(url.scheme(), "http" | "https"))
}

fn has_only(text: &str, others: &str) -> bool {
    text.chars().all(|character| character.is_ascii_alphanumeric() || others.contains(character))
}
