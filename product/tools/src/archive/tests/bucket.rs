//! An object store that misbehaves.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use async_trait::async_trait;
use fastrand::Rng;
use flotilla_server::Reloading;
use futures_util::stream::{self, BoxStream};
use futures_util::{FutureExt as _, StreamExt as _, TryStreamExt as _};
use object_store::memory::InMemory;
use object_store::multipart::{MultipartStore, PartId};
use object_store::path::Path;
use object_store::{
    CopyOptions, Error, GetOptions, GetResult, ListResult, MultipartId, MultipartUpload,
    ObjectMeta, ObjectStore, ObjectStoreExt as _, PutMode, PutMultipartOptions, PutOptions,
    PutPayload, PutResult, Result,
};

use super::machine::Machine;
use crate::archive::host::Host as _;
use crate::archive::store::{Client, Listed, Store};
use crate::restore::lock;

#[derive(Clone, Debug)]
pub(super) struct Bucket {
    files: Arc<InMemory>,
    /// The open multipart uploads, with the bytes of their parts.
    uploads: Arc<Mutex<BTreeMap<MultipartId, u64>>>,
    machine: Machine,
    faults: Arc<Mutex<Faults>>,
    random: Arc<Mutex<Rng>>,
    deletes_in_bulk: bool,
}

#[derive(Debug, Default)]
pub(super) struct Faults {
    pub(super) latency: Duration,
    /// The share of requests that fail, take long or never end, before or after their effect.
    pub(super) percent: u32,
    /// So many further writes of segments get no answer.
    pub(super) unanswered: u32,
    pub(super) down_until: Duration,
    pub(super) bytes_max: Option<u64>,
    pub(super) lacks_bulk_delete: bool,
    pub(super) lacks_conditions: bool,
    /// Whether the store answers 412 to a right condition.
    pub(super) wrong_refusals: Option<WrongRefusals>,
    /// The store refuses to write the files whose names contain this text.
    pub(super) unwritable: Option<&'static str>,
    /// The content that a rival gives to such a file, just before the store's next refusal.
    pub(super) written_by_rival: Option<Vec<u8>>,
    pub(super) refuses_deletes: bool,
    /// Whether the store acknowledges a write of `archive.json`, and drops it.
    pub(super) drops_records: bool,
    /// Whether files of more than a few bytes travel in parts.
    pub(super) has_small_parts: bool,
    pub(super) loses_completions: bool,
    pub(super) requests: u64,
}

/// The right conditions that a store refuses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WrongRefusals {
    /// Those with an entity tag in quotes, although the store's own tags have them.
    QuotedTags,
    All,
}

impl Bucket {
    pub(super) fn new(machine: Machine, seed: u64) -> Self {
        let random = Arc::new(Mutex::new(Rng::with_seed(seed)));
        Self {
            files: Arc::default(),
            uploads: Arc::default(),
            machine,
            faults: Arc::default(),
            random,
            deletes_in_bulk: true,
        }
    }

    pub(super) fn store(&self) -> Store {
        let without_bulk = Arc::new(Self { deletes_in_bulk: false, ..self.clone() });
        let client = Client {
            objects: Arc::new(self.clone()),
            parts: Some(Arc::new(self.clone())),
            without_bulk: Some(without_bulk),
            has_checksums: false,
        };
        let host = Arc::new(self.machine.clone());
        let mut store =
            Store::new(Reloading::fixed(client), host, "s3://b".to_owned()).expect("a runtime");
        if self.faults().has_small_parts {
            store.part_bytes = 300;
        }
        store
    }

    pub(super) fn faults(&self) -> MutexGuard<'_, Faults> {
        lock(&self.faults)
    }

    /// The files whose names contain `part`.
    pub(super) fn files(&self, part: &str) -> Vec<Listed> {
        let all = self.files.list(None).map_ok(|it| (it.location.to_string(), it.size));
        let all: Vec<Listed> = at_once(all.try_collect());
        all.into_iter().filter(|(name, _)| name.contains(part)).collect()
    }

    pub(super) fn bytes(&self) -> u64 {
        self.files("").iter().map(|(_, bytes)| bytes).sum::<u64>() + self.bytes_of_parts()
    }

    pub(super) fn bytes_of_parts(&self) -> u64 {
        lock(&self.uploads).values().sum()
    }

    pub(super) fn remove(&self, name: &str) {
        at_once(self.files.delete(&name.into()));
    }

    pub(super) fn cut(&self, name: &str) {
        let bytes = at_once(at_once(self.files.get(&name.into())).bytes());
        at_once(self.files.put(&name.into(), bytes.slice(..bytes.len() / 2).into()));
    }

    fn check_room(&self, bytes: &PutPayload) -> Result<()> {
        match self.faults().bytes_max {
            Some(max) if self.bytes() + bytes.content_length() as u64 > max => Err(status(507)),
            _ => Ok(()),
        }
    }

    /// Applies [`Faults::wrong_refusals`], and returns the options for the files.
    fn check_condition(&self, path: &Path, options: PutOptions) -> Result<PutOptions> {
        let Some(refusals) = self.faults().wrong_refusals else { return Ok(options) };
        let refusal = Error::Precondition { path: path.to_string(), source: status(412).into() };
        let tag = match &options.mode {
            PutMode::Overwrite => return Ok(options),
            _ if refusals == WrongRefusals::All => return Err(refusal),
            PutMode::Create => return Ok(options),
            PutMode::Update(version) => version.e_tag.as_deref(),
        };
        let present = at_once(self.files.head(path)).e_tag;
        if tag != present.as_deref().map(|tag| tag.trim_matches('"')) {
            return Err(refusal);
        }
        Ok(PutMode::Overwrite.into())
    }

    async fn serve<T>(&self, effect: impl Future<Output = Result<T>>) -> Result<T> {
        self.faults().requests += 1;
        self.travel().await?;
        let outcome = effect.await;
        self.travel().await?;
        outcome
    }

    /// The way of a request, or of its answer.
    async fn travel(&self) -> Result<()> {
        let latency = self.faults().latency / 2;
        self.machine.timer(latency).await;
        let is_struck = lock(&self.random).u32(..200) < self.faults().percent;
        let kind = lock(&self.random).u64(..4);
        if self.machine.now() < self.faults().down_until || (is_struck && kind < 2) {
            return Err(status(503));
        } else if is_struck {
            self.machine.timer(Duration::from_secs(if kind == 2 { 5 } else { 10_000 })).await;
        }
        Ok(())
    }
}

#[async_trait]
impl ObjectStore for Bucket {
    async fn put_opts(
        &self,
        path: &Path,
        bytes: PutPayload,
        options: PutOptions,
    ) -> Result<PutResult> {
        if path.as_ref().contains("/log/") && self.faults().unanswered > 0 {
            self.faults().unanswered -= 1;
            std::future::pending::<()>().await;
        }
        self.serve(async {
            if self.faults().lacks_conditions && options.mode != PutMode::Overwrite {
                return Err(status(501));
            }
            if self.faults().unwritable.is_some_and(|part| path.as_ref().contains(part)) {
                let written = self.faults().written_by_rival.take();
                if let Some(content) = written {
                    self.files.put(path, content.into()).await?;
                }
                return Err(status(403));
            }
            if self.faults().drops_records && path.as_ref() == "archive.json" {
                return InMemory::new().put(path, bytes).await;
            }
            let options = self.check_condition(path, options)?;
            self.check_room(&bytes)?;
            self.files.put_opts(path, bytes, options).await
        })
        .await
    }

    async fn put_multipart_opts(
        &self,
        path: &Path,
        options: PutMultipartOptions,
    ) -> Result<Box<dyn MultipartUpload>> {
        self.serve(self.files.put_multipart_opts(path, options)).await
    }

    async fn get_opts(&self, path: &Path, options: GetOptions) -> Result<GetResult> {
        let mut file = self.serve(self.files.get_opts(path, options)).await?;
        if self.faults().wrong_refusals.is_some() {
            file.meta.e_tag = file.meta.e_tag.map(|tag| format!("\"{}\"", tag.trim_matches('"')));
        }
        Ok(file)
    }

    fn delete_stream(
        &self,
        paths: BoxStream<'static, Result<Path>>,
    ) -> BoxStream<'static, Result<Path>> {
        if self.faults().refuses_deletes {
            return stream::iter([Err(status(403))]).boxed();
        }
        if self.deletes_in_bulk && self.faults().lacks_bulk_delete {
            return stream::iter([Err(status(501))]).boxed();
        }
        let bucket = self.clone();
        let delete = move |path: Path| {
            let bucket = bucket.clone();
            async move { bucket.serve(bucket.files.delete(&path)).await.map(|()| path) }
        };
        paths.map_ok(delete).try_buffered(20).boxed()
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        let bucket = self.clone();
        let prefix = prefix.cloned();
        let list =
            async move { bucket.serve(async { Ok(bucket.files.list(prefix.as_ref())) }).await };
        stream::once(list).try_flatten().boxed()
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> Result<ListResult> {
        self.serve(self.files.list_with_delimiter(prefix)).await
    }

    async fn copy_opts(&self, from: &Path, to: &Path, options: CopyOptions) -> Result<()> {
        self.serve(self.files.copy_opts(from, to, options)).await
    }
}

#[async_trait]
impl MultipartStore for Bucket {
    async fn create_multipart(&self, path: &Path) -> Result<MultipartId> {
        let id = self.serve(self.files.create_multipart(path)).await?;
        lock(&self.uploads).insert(id.clone(), 0);
        Ok(id)
    }

    async fn put_part(
        &self,
        path: &Path,
        id: &MultipartId,
        number: usize,
        bytes: PutPayload,
    ) -> Result<PartId> {
        self.serve(async {
            self.check_room(&bytes)?;
            *lock(&self.uploads).get_mut(id).ok_or_else(no_upload)? +=
                bytes.content_length() as u64;
            self.files.put_part(path, id, number, bytes).await
        })
        .await
    }

    async fn complete_multipart(
        &self,
        path: &Path,
        id: &MultipartId,
        parts: Vec<PartId>,
    ) -> Result<PutResult> {
        self.serve(async {
            lock(&self.uploads).remove(id).ok_or_else(no_upload)?;
            let completed = self.files.complete_multipart(path, id, parts).await;
            if self.faults().loses_completions { Err(status(503)) } else { completed }
        })
        .await
    }

    async fn abort_multipart(&self, path: &Path, id: &MultipartId) -> Result<()> {
        self.serve(async {
            lock(&self.uploads).remove(id).ok_or_else(no_upload)?;
            self.files.abort_multipart(path, id).await
        })
        .await
    }
}

impl fmt::Display for Bucket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a bucket with faults")
    }
}

fn no_upload() -> Error {
    Error::NotFound { path: String::new(), source: "NoSuchUpload".into() }
}

fn status(code: u16) -> Error {
    Error::Generic { store: "S3", source: format!("status code: {code}").into() }
}

fn at_once<T>(request: impl Future<Output = Result<T>>) -> T {
    request.now_or_never().expect("memory never waits").expect("the file exists")
}
