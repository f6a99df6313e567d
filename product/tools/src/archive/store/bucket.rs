//! Opens `s3://BUCKET/PATH` with the settings of AWS's tools (`profile.rs`), for `Store::open`.
//!
//! The client gets neither retries nor a timeout of its own, since `retry.rs` has both. Plain HTTP
//! is allowed for an endpoint that begins with `http://`.
//!
//! A bucket with Object Lock needs a checksum on each upload, and some other stores refuse one. So
//! uploads get checksums once the store has asked for them.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Context as _, ensure};
use flotilla_server::{Reloading, read_small_file};
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey, Checksum};
use object_store::prefix::PrefixStore;
use object_store::{Certificate, ClientOptions, RetryConfig};

use super::Client;
use super::profile::{Profile, Variables};

const CA_BUNDLE: &str = "AWS_CA_BUNDLE";

/// Returns a client of the objects below the URL's path, which follows the files of its credentials
/// and certificates. Sends no request. The caller sets `needs_checksums` for later clients.
pub(super) fn open(
    url: &str,
    variables: Variables,
    needs_checksums: Arc<AtomicBool>,
) -> anyhow::Result<Reloading<Client>> {
    flotilla_server::install_tls_provider();
    let profile = Profile::new(variables);
    let bundle = profile.read()?.remove(CA_BUNDLE).map(PathBuf::from);
    let files = profile.files().chain(bundle).collect();
    let url = url.to_owned();
    let client = Reloading::read("settings of the store", files, move |_| {
        let has_checksums = needs_checksums.load(Ordering::Relaxed);
        let client = profile.read().and_then(|settings| client(&url, &settings, has_checksums));
        client.map_err(|error| format!("{error:#}"))
    });
    client.map_err(anyhow::Error::msg)
}

fn client(url: &str, settings: &Variables, has_checksums: bool) -> anyhow::Result<Client> {
    let place = url.strip_prefix("s3://").context("a store is a directory, or s3://BUCKET/PATH")?;
    let (bucket, prefix) = place.split_once('/').unwrap_or((place, ""));
    ensure!(!bucket.is_empty(), "{url} names no bucket: give s3://BUCKET/PATH");
    let once = RetryConfig { max_retries: 0, ..RetryConfig::default() };
    let mut builder = AmazonS3Builder::new();
    if has_checksums {
        builder = builder.with_checksum_algorithm(Checksum::SHA256);
    }
    for (name, value) in settings {
        if let Ok(key) = name.to_ascii_lowercase().parse() {
            builder = builder.with_config(key, value);
        }
    }
    let builder = builder.with_bucket_name(bucket).with_retry(once);
    let endpoints = [AmazonS3ConfigKey::Endpoint, AmazonS3ConfigKey::S3Endpoint];
    let mut is_plain = false;
    for endpoint in endpoints.iter().filter_map(|key| builder.get_config_value(key)) {
        ensure!(endpoint.contains("://"), "the endpoint '{endpoint}' needs https:// or http://");
        is_plain |= endpoint.starts_with("http://");
    }
    let build = |options: ClientOptions| {
        let builder = builder.clone().with_client_options(options);
        let objects = Arc::new(PrefixStore::new(builder.clone().build()?, prefix));
        let without_bulk = builder.with_disable_bulk_delete(true).build()?;
        let without_bulk = Arc::new(PrefixStore::new(without_bulk, prefix));
        let client = Client {
            objects: objects.clone(),
            parts: Some(objects),
            without_bulk: Some(without_bulk),
            has_checksums,
        };
        object_store::Result::<_>::Ok(client)
    };
    let options = client_options(settings, is_plain)?;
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

/// The HTTP options of the settings, with the certificates of `AWS_CA_BUNDLE`. `is_plain` allows
/// HTTP without TLS.
fn client_options(settings: &Variables, is_plain: bool) -> anyhow::Result<ClientOptions> {
    let mut options = ClientOptions::new().with_timeout_disabled().with_allow_http(is_plain);
    // These options replace those that the builder has read, such as `AWS_PROXY_URL`.
    for (name, value) in settings {
        if let Ok(key) = name.trim_start_matches("AWS_").to_ascii_lowercase().parse() {
            options = options.with_config(key, value);
        }
    }
    let Some(path) = settings.get(CA_BUNDLE) else { return Ok(options) };
    let wrong = || format!("{CA_BUNDLE} names {path}, which must be a PEM file with certificates");
    let text = read_small_file(path.as_ref()).with_context(wrong)?;
    let certificates = Certificate::from_pem_bundle(&text).with_context(wrong)?;
    ensure!(!certificates.is_empty(), wrong());
    Ok(certificates.into_iter().fold(options, ClientOptions::with_root_certificate))
}
