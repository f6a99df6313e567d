//! A directory or a prefix in an S3 bucket, with blocking calls.

use std::fs::File;
use std::io::{Read as _, Write as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use flotilla_cli::progress::{Progress, mib};
use futures_util::future::join_all;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey};
use object_store::local::LocalFileSystem;
use object_store::path::Path as Name;
use object_store::prefix::PrefixStore;
use object_store::{
    ClientConfigKey, Error, ObjectStore, ObjectStoreExt as _, RetryConfig, WriteMultipart,
};
use tempfile::TempDir;
use tokio::runtime::Runtime;

use crate::backup::{MANIFEST, Manifest};

/// The size of one request for a large file. S3 takes 10,000 parts.
const PART_BYTES: usize = 16 << 20;
/// The limit for one request, and for its repetitions.
const TIMEOUT: Duration = Duration::from_mins(2);
const RETRIED_FOR: Duration = Duration::from_secs(10);

/// An open store.
pub(crate) struct Store {
    objects: Box<dyn ObjectStore>,
    runtime: Runtime,
    /// The directory, unless the store is remote.
    directory: Option<PathBuf>,
    /// The place as the user has named it.
    pub(crate) shown: String,
}

/// The files of a backup on a local disk.
pub(crate) struct Fetched {
    pub(crate) directory: PathBuf,
    _copy: Option<TempDir>,
}

/// Whether a place is no directory.
pub(crate) fn is_url(place: &Path) -> bool {
    place.to_str().is_some_and(|text| text.contains("://"))
}

impl Store {
    /// Opens a directory, which must exist, or `s3://BUCKET/PREFIX`.
    pub(crate) fn open(place: &Path) -> anyhow::Result<Self> {
        let shown = place.display().to_string().trim_end_matches('/').to_owned();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        if is_url(place) {
            return Ok(Self { objects: bucket(&shown)?, runtime, directory: None, shown });
        }
        let files = LocalFileSystem::new_with_prefix(place).with_context(|| shown.clone())?;
        let objects = Box::new(files.with_fsync(true).with_automatic_cleanup(true));
        Ok(Self { objects, runtime, directory: Some(place.to_owned()), shown })
    }

    /// Writes a whole file, or nothing.
    pub(crate) fn put(&self, name: &str, bytes: Vec<u8>) -> anyhow::Result<()> {
        let put = self.runtime.block_on(self.objects.put(&name.into(), bytes.into()));
        put.map(drop).with_context(|| format!("can't write {}", self.place_of(name)))
    }

    /// Reads a file; `None` if there is none.
    pub(crate) fn get(&self, name: &str) -> anyhow::Result<Option<Vec<u8>>> {
        self.runtime.block_on(self.read(name))
    }

    /// Reads files at the same time.
    pub(crate) fn get_all(&self, names: &[String]) -> Vec<anyhow::Result<Option<Vec<u8>>>> {
        self.runtime.block_on(join_all(names.iter().map(|name| self.read(name))))
    }

    /// The names and sizes of all files below a folder, sorted.
    pub(crate) fn files(&self, folder: &str) -> anyhow::Result<Vec<(String, u64)>> {
        let all =
            self.objects.list(Some(&folder.into())).map_ok(|it| (it.location.into(), it.size));
        let listed = self.runtime.block_on(all.try_collect::<Vec<_>>());
        let mut files = listed.with_context(|| format!("can't list {}", self.place_of(folder)))?;
        files.sort_unstable();
        Ok(files)
    }

    /// The folders in a folder, sorted.
    pub(crate) fn folders(&self, folder: &str) -> anyhow::Result<Vec<String>> {
        let listed = self.runtime.block_on(self.objects.list_with_delimiter(Some(&folder.into())));
        let listed = listed.with_context(|| format!("can't list {}", self.place_of(folder)))?;
        let mut folders: Vec<String> = listed.common_prefixes.into_iter().map(Into::into).collect();
        folders.sort_unstable();
        Ok(folders)
    }

    /// Deletes files, which need not exist.
    pub(crate) fn delete(&self, names: Vec<String>) -> anyhow::Result<()> {
        let names = stream::iter(names).map(|name| Ok(Name::from(name))).boxed();
        let results: Vec<_> = self.runtime.block_on(self.objects.delete_stream(names).collect());
        let mut errors = results.into_iter().filter_map(Result::err);
        let error = errors.find(|error| !matches!(error, Error::NotFound { .. }));
        error.map_or(Ok(()), Err).with_context(|| format!("can't delete in {}", self.shown))
    }

    /// Copies the backup in a directory into a folder, the manifest last.
    pub(crate) fn put_backup(&self, from: &Path, folder: &str) -> anyhow::Result<()> {
        let manifest = Manifest::read(from)?;
        for file in manifest.copies().map(|copy| &copy.file[..]).chain([MANIFEST]) {
            let name = format!("{folder}/{file}");
            let uploaded = self.upload(&from.join(file), &name);
            uploaded.with_context(|| format!("can't write {}", self.place_of(&name)))?;
        }
        Ok(())
    }

    /// Reads the manifest of the backup in a folder.
    pub(crate) fn manifest(&self, folder: &str) -> anyhow::Result<Manifest> {
        let name = format!("{folder}/{MANIFEST}");
        let missing = || format!("{} holds no complete backup", self.place_of(folder));
        let text = String::from_utf8_lossy(&self.get(&name)?.with_context(missing)?).into_owned();
        Manifest::parse(&text).with_context(|| format!("{} is damaged", self.place_of(&name)))
    }

    /// Makes the backup in a folder readable: in its place, or as a temporary copy.
    pub(crate) fn fetch_backup(
        &self,
        folder: &str,
        progress: &mut Progress,
    ) -> anyhow::Result<Fetched> {
        if let Some(directory) = &self.directory {
            let directory =
                if folder.is_empty() { directory.clone() } else { directory.join(folder) };
            return Ok(Fetched { directory, _copy: None });
        }
        let manifest = self.manifest(folder)?;
        let copy = tempfile::tempdir().with_context(crate::migrate::temporary_trouble)?;
        std::fs::write(copy.path().join(MANIFEST), manifest.text()?)?;
        for shard in manifest.copies() {
            let (name, len) = (format!("{folder}/{}", shard.file), shard.file_bytes);
            let mut file = File::create(copy.path().join(&shard.file))?;
            for start in (0..len).step_by(PART_BYTES) {
                progress
                    .show(|| format!("fetching {}: {} of {}", shard.file, mib(start), mib(len)));
                let (at, range) = (name.as_str().into(), start..len.min(start + PART_BYTES as u64));
                let part = self.runtime.block_on(self.objects.get_range(&at, range));
                let part = part.with_context(|| format!("can't read {}", self.place_of(&name)))?;
                file.write_all(&part).with_context(crate::migrate::temporary_trouble)?;
            }
        }
        Ok(Fetched { directory: copy.path().to_owned(), _copy: Some(copy) })
    }

    /// A file's name for messages.
    pub(crate) fn place_of(&self, name: &str) -> String {
        format!("{}/{}", self.shown, name.trim_start_matches('/')).trim_end_matches('/').to_owned()
    }

    async fn read(&self, name: &str) -> anyhow::Result<Option<Vec<u8>>> {
        match async { self.objects.get(&name.into()).await?.bytes().await }.await {
            Ok(bytes) => Ok(Some(bytes.into())),
            Err(Error::NotFound { .. }) => Ok(None),
            Err(error) => Err(error).with_context(|| format!("can't read {}", self.place_of(name))),
        }
    }

    fn upload(&self, from: &Path, name: &str) -> anyhow::Result<()> {
        let file = File::open(from)?;
        if file.metadata()?.len() <= PART_BYTES as u64 {
            return self.put(name, std::fs::read(from)?);
        }
        self.runtime.block_on(async {
            let upload = self.objects.put_multipart(&name.into()).await?;
            let (mut parts, mut part) =
                (WriteMultipart::new_with_chunk_size(upload, PART_BYTES), vec![]);
            while (&file).take(PART_BYTES as u64).read_to_end(&mut part)? > 0 {
                if let Err(error) = parts.wait_for_capacity(2).await {
                    // The store would keep the parts, and charge for them.
                    _ = parts.abort().await;
                    bail!(error);
                }
                parts.put(std::mem::take(&mut part).into());
            }
            Ok(parts.finish().await.map(drop)?)
        })
    }
}

/// The keys, the region and the endpoint come from the variables that AWS's tools use.
fn bucket(url: &str) -> anyhow::Result<Box<dyn ObjectStore>> {
    let place = url.strip_prefix("s3://").context("a store is a directory, or s3://BUCKET/PATH")?;
    let (bucket, prefix) = place.split_once('/').unwrap_or((place, ""));
    ensure!(!bucket.is_empty(), "{url} names no bucket: give s3://BUCKET/PATH");
    flotilla_server::install_tls_provider();
    let builder = AmazonS3Builder::from_env().with_bucket_name(bucket);
    let endpoints = [AmazonS3ConfigKey::Endpoint, AmazonS3ConfigKey::S3Endpoint];
    let is_plain = |key| builder.get_config_value(key).is_some_and(|it| it.starts_with("http://"));
    let builder =
        if endpoints.iter().any(is_plain) { builder.with_allow_http(true) } else { builder };
    let timeout = AmazonS3ConfigKey::Client(ClientConfigKey::Timeout);
    let builder =
        builder.with_config(timeout, format!("{}s", TIMEOUT.as_secs())).with_retry(RetryConfig {
            max_retries: 4,
            retry_timeout: RETRIED_FOR,
            ..RetryConfig::default()
        });
    let store = builder.build().with_context(|| format!("can't open {url}"))?;
    Ok(Box::new(PrefixStore::new(store, prefix)))
}
