//! A *store*: a directory or a prefix in an S3 bucket, with blocking calls.
//!
//! Backups, restores and all threads of the archiver reach their files through a [`Store`]. Names
//! are relative to its root, with `/` between folders. Every request goes through `retry.rs`, which
//! may send it twice, so every request must be safe to repeat.
//!
//! A missing file is a value, and never an error. An error says that the store is unreachable now,
//! and tells nothing about its files. The one exception is [`Damaged`].

mod backups;
mod bucket;
mod conditions;
mod profile;
mod retry;
#[cfg(test)]
mod tests;

use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::Context as _;
use flotilla_server::Reloading;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use object_store::local::LocalFileSystem;
use object_store::multipart::MultipartStore;
use object_store::path::Path as Name;
use object_store::{Error, ObjectStore, ObjectStoreExt as _, PutPayload};
use tokio::runtime::Runtime;

pub(crate) use self::backups::Fetched;
use self::conditions::Conditions;
use self::profile::Variables;
use self::retry::Retries;
use super::host::{Host, System};

/// The most requests of one call that are under way at once.
pub(super) const REQUESTS_MAX: usize = 32;
/// The size of one part of a large file. S3 takes 10,000 parts, and so files of 156 GiB.
const PART_BYTES: u64 = 16 << 20;
/// The files of one deletion.
const DELETED_MAX: usize = 500;
/// A listing or a deletion takes several requests, and gets the time of so many bytes.
const BATCH_BYTES: u64 = 8 << 20;

/// An open store.
pub(crate) struct Store {
    client: Reloading<Client>,
    /// The directory, unless the store is a bucket.
    directory: Option<PathBuf>,
    /// Whether the bucket has asked for checksums.
    needs_checksums: Arc<AtomicBool>,
    /// Runs the requests on the calling threads.
    runtime: Runtime,
    retries: Mutex<Retries>,
    conditions: Mutex<Conditions>,
    /// The size of one request for a large file.
    pub(super) part_bytes: u64,
    pub(super) host: Arc<dyn Host>,
    /// The directory or URL as the user has named it.
    pub(crate) shown: String,
}

/// The means to send requests to a store. A directory has only `objects`.
pub(super) struct Client {
    pub(super) objects: Arc<dyn ObjectStore>,
    pub(super) parts: Option<Arc<dyn MultipartStore>>,
    /// The same objects, with one request for each deletion.
    pub(super) without_bulk: Option<Arc<dyn ObjectStore>>,
    /// Whether uploads carry checksums.
    pub(super) has_checksums: bool,
}

/// A file's name and size.
pub(super) type Listed = (String, u64);

/// A file as it was read, for a conditional write.
#[derive(Clone, Debug)]
pub(super) struct Versioned {
    pub(super) bytes: Vec<u8>,
    e_tag: Option<String>,
}

/// A file is missing or damaged, as opposed to unreachable now.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(super) struct Damaged(pub(super) String);

/// Whether the user has named a URL, and not a directory.
pub(crate) fn is_url(place: &Path) -> bool {
    place.to_str().is_some_and(|text| text.contains("://"))
}

impl Store {
    /// Opens a directory, which must exist, or `s3://BUCKET/PREFIX`.
    pub(crate) fn open(place: &Path) -> anyhow::Result<Self> {
        let shown = place.display().to_string().trim_end_matches('/').to_owned();
        let host = Arc::new(System::new());
        if is_url(place) {
            let as_text = |text: std::ffi::OsString| text.to_string_lossy().into_owned();
            let variables =
                std::env::vars_os().map(|(name, value)| (as_text(name), as_text(value)));
            return Self::of_bucket(shown, variables.collect(), host);
        }
        let files = LocalFileSystem::new_with_prefix(place).with_context(|| shown.clone())?;
        let objects = Arc::new(files.with_fsync(true).with_automatic_cleanup(true));
        let client = Client { objects, parts: None, without_bulk: None, has_checksums: false };
        let store = Self::new(Reloading::fixed(client), host, shown)?;
        Ok(Self { directory: Some(place.to_owned()), ..store })
    }

    fn of_bucket(url: String, variables: Variables, host: Arc<dyn Host>) -> anyhow::Result<Self> {
        let needs_checksums = Arc::default();
        let client = bucket::open(&url, variables, Arc::clone(&needs_checksums))?;
        Ok(Self { needs_checksums, ..Self::new(client, host, url)? })
    }

    /// Creates the store of a bucket.
    pub(super) fn new(
        client: Reloading<Client>,
        host: Arc<dyn Host>,
        shown: String,
    ) -> anyhow::Result<Self> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        Ok(Self {
            client,
            directory: None,
            needs_checksums: Arc::default(),
            runtime,
            retries: Mutex::default(),
            conditions: Mutex::default(),
            part_bytes: PART_BYTES,
            host,
            shown,
        })
    }

    /// Writes a whole file, or nothing.
    pub(super) fn put(&self, name: &str, bytes: Vec<u8>) -> anyhow::Result<()> {
        let len = bytes.len() as u64;
        let payload = PutPayload::from(bytes);
        let put = async |client: &Client| {
            client.objects.put(&name.into(), payload.clone()).await.map(drop)
        };
        self.runtime.block_on(self.request("write", name, len, put))
    }

    /// Reads a file; `None` if there is none.
    pub(crate) fn get(&self, name: &str) -> anyhow::Result<Option<Vec<u8>>> {
        Ok(self.get_versioned(name)?.map(|file| file.bytes))
    }

    /// Reads a small file with its version, for `replace`; `None` if there is none.
    pub(super) fn get_versioned(&self, name: &str) -> anyhow::Result<Option<Versioned>> {
        self.runtime.block_on(self.read(name, 0))
    }

    /// Reads files at the same time, and returns them in their order; `None` for a missing one.
    pub(super) fn get_all(&self, files: &[Listed]) -> anyhow::Result<Vec<Option<Vec<u8>>>> {
        // The files share the bandwidth, so each request gets the time for all.
        let bytes = files.iter().map(|(_, bytes)| bytes).sum();
        let read = self.all(files.iter().map(|(name, _)| self.read(name, bytes)))?;
        Ok(read.into_iter().map(|file| Some(file?.bytes)).collect())
    }

    /// All files below these folders, sorted.
    pub(super) fn files(&self, folders: &[String]) -> anyhow::Result<Vec<Listed>> {
        let lists = folders.iter().map(|folder| {
            self.request("list", folder, BATCH_BYTES, async |client| {
                let all = client.objects.list(Some(&folder.as_str().into()));
                all.map_ok(|it| (it.location.into(), it.size)).try_collect::<Vec<Listed>>().await
            })
        });
        let mut files = self.all(lists)?.concat();
        files.sort_unstable();
        Ok(files)
    }

    /// The folders in these folders, sorted.
    pub(super) fn folders(&self, parents: &[String]) -> anyhow::Result<Vec<String>> {
        let lists = parents.iter().map(|parent| {
            self.request("list", parent, 0, async |client| {
                client.objects.list_with_delimiter(Some(&parent.as_str().into())).await
            })
        });
        let listed = self.all(lists)?.into_iter().flat_map(|list| list.common_prefixes);
        let mut folders: Vec<String> = listed.map(Into::into).collect();
        folders.sort_unstable();
        Ok(folders)
    }

    /// Deletes files, which need not exist.
    pub(super) fn delete(&self, names: &[String]) -> anyhow::Result<()> {
        for names in names.chunks(DELETED_MAX) {
            self.runtime.block_on(self.request(
                "delete",
                &names[0],
                BATCH_BYTES,
                async |client| {
                    match (delete_in(&*client.objects, names).await, &client.without_bulk) {
                        // Stores without bulk deletes refuse them in many different ways.
                        (Err(_), Some(without_bulk)) => delete_in(&**without_bulk, names).await,
                        (outcome, _) => outcome,
                    }
                },
            ))?;
        }
        Ok(())
    }

    /// Sleeps by the host's clock.
    pub(super) fn pause(&self, duration: Duration) {
        self.runtime.block_on(self.host.timer(duration));
    }

    /// A file's name for messages.
    pub(super) fn display_name(&self, name: &str) -> String {
        format!("{}/{}", self.shown, name.trim_start_matches('/')).trim_end_matches('/').to_owned()
    }

    /// Reads a file. `bytes` is the expected size, which lengthens the time limits.
    async fn read(&self, name: &str, bytes: u64) -> anyhow::Result<Option<Versioned>> {
        let read = async |client: &Client| {
            let Some(file) = if_found(client.objects.get(&name.into()).await)? else {
                return Ok(None);
            };
            let e_tag = file.meta.e_tag.clone();
            Ok(Some(Versioned { bytes: file.bytes().await?.into(), e_tag }))
        };
        self.request("read", name, bytes, read).await
    }

    /// Runs requests side by side. Returns their results in order, or the first error.
    fn all<T>(
        &self,
        requests: impl Iterator<Item = impl Future<Output = anyhow::Result<T>>>,
    ) -> anyhow::Result<Vec<T>> {
        self.runtime.block_on(stream::iter(requests).buffered(REQUESTS_MAX).try_collect())
    }
}

async fn delete_in(objects: &dyn ObjectStore, names: &[String]) -> Result<(), Error> {
    let paths: Vec<_> = names.iter().map(|name| Ok(Name::from(name.as_str()))).collect();
    let outcomes: Vec<_> = objects.delete_stream(stream::iter(paths).boxed()).collect().await;
    outcomes.into_iter().try_for_each(|outcome| if_found(outcome).map(drop))
}

/// Turns the error for a missing file into `None`.
fn if_found<T>(outcome: Result<T, Error>) -> Result<Option<T>, Error> {
    match outcome {
        Err(Error::NotFound { .. }) => Ok(None),
        outcome => outcome.map(Some),
    }
}
