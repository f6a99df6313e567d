//! Opens `s3://BUCKET/PATH` with the variables that AWS's tools use, for `Store::open`.
//!
//! The client gets neither retries nor a timeout of its own, since `retry.rs` has both. Plain HTTP
//! is allowed for an endpoint that begins with `http://`.

use std::path::Path;
use std::sync::Arc;

use anyhow::{Context as _, ensure};
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey};
use object_store::prefix::PrefixStore;
use object_store::{Certificate, ClientOptions, ObjectStore, RetryConfig};

use super::Kind;

/// Returns the objects below the URL's path, and the bucket's other abilities. Sends no request.
pub(super) fn open(url: &str) -> anyhow::Result<(Arc<dyn ObjectStore>, Kind)> {
    let place = url.strip_prefix("s3://").context("a store is a directory, or s3://BUCKET/PATH")?;
    let (bucket, prefix) = place.split_once('/').unwrap_or((place, ""));
    ensure!(!bucket.is_empty(), "{url} names no bucket: give s3://BUCKET/PATH");
    flotilla_server::install_tls_provider();
    let once = RetryConfig { max_retries: 0, ..RetryConfig::default() };
    let builder = AmazonS3Builder::from_env().with_bucket_name(bucket).with_retry(once);
    let endpoints = [AmazonS3ConfigKey::Endpoint, AmazonS3ConfigKey::S3Endpoint];
    let mut endpoints = endpoints.iter().filter_map(|key| builder.get_config_value(key));
    let is_plain = endpoints.any(|endpoint| endpoint.starts_with("http://"));
    let build = |options: ClientOptions| {
        let builder = builder.clone().with_client_options(options);
        let objects = Arc::new(PrefixStore::new(builder.clone().build()?, prefix));
        let without_bulk = builder.with_disable_bulk_delete(true).build()?;
        let without_bulk = Arc::new(PrefixStore::new(without_bulk, prefix));
        let kind = Kind::Bucket { parts: objects.clone(), without_bulk };
        object_store::Result::<(Arc<dyn ObjectStore>, _)>::Ok((objects, kind))
    };
    let options = client_options(is_plain)?;
    // The client can't be built on a machine without root certificates, even for plain HTTP. A
    // second attempt without them tells that case from other errors.
    build(options.clone()).or_else(|error| {
        let opened = build(options.with_no_system_certificates(true));
        let opened = opened.with_context(|| format!("can't open {url}"))?;
        ensure!(
            is_plain,
            "can't open {url}: this machine has no root certificates ({error}). Install the \
             package ca-certificates, or name a file in AWS_CA_BUNDLE"
        );
        Ok(opened)
    })
}

/// The HTTP options from the environment, with the certificates of `AWS_CA_BUNDLE`. `is_plain`
/// allows HTTP without TLS.
fn client_options(is_plain: bool) -> anyhow::Result<ClientOptions> {
    let mut options = ClientOptions::new().with_timeout_disabled().with_allow_http(is_plain);
    // These options replace those that the builder has read, such as `AWS_PROXY_URL`.
    for (name, value) in std::env::vars_os() {
        if let Some(name) = name.to_string_lossy().strip_prefix("AWS_")
            && let Ok(key) = name.to_ascii_lowercase().parse()
        {
            options = options.with_config(key, value.to_string_lossy());
        }
    }
    let Some(path) = std::env::var_os("AWS_CA_BUNDLE").filter(|path| !path.is_empty()) else {
        return Ok(options);
    };
    let wrong = || {
        let shown = Path::new(&path).display();
        format!("AWS_CA_BUNDLE names {shown}, which must be a PEM file with certificates")
    };
    let text = std::fs::read(&path).with_context(wrong)?;
    let certificates = Certificate::from_pem_bundle(&text).with_context(wrong)?;
    ensure!(!certificates.is_empty(), wrong());
    Ok(certificates.into_iter().fold(options, ClientOptions::with_root_certificate))
}
