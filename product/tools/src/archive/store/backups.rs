//! Copies whole backups into a store and out of it: single backups, and the bases of an archive.
//!
//! A backup's manifest goes into the store last, so an interrupted copy never counts as a backup.
//! Large files travel in parts of `part_bytes`, so memory does not grow with a shard. This file
//! checks no snapshot's content: the caller verifies a fetched backup (`backup/check.rs`).

use std::fs::File;
use std::io::Write as _;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail, ensure};
use flotilla_cli::progress::{Progress, mib};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use object_store::multipart::MultipartStore;
use object_store::{Error, MultipartId, ObjectStoreExt as _, PutPayload};
use tempfile::TempDir;

use super::{Client, Damaged, Store, if_found};
use crate::backup::{MANIFEST, Manifest};
use crate::migrate::temporary_trouble;

/// The parts of one upload that are in memory and under way together.
const PARTS_AT_ONCE: usize = 3;
/// This file beside a backup names its open multipart upload. A store charges for the parts until
/// somebody aborts the upload.
const OPEN_UPLOAD: &str = "upload.json";

/// The files of a backup on a local disk.
pub(crate) struct Fetched {
    pub(crate) directory: PathBuf,
    /// The temporary copy of a backup from a bucket, which is deleted with this value.
    _copy: Option<TempDir>,
}

impl Store {
    /// Copies the backup in a directory into a folder, the manifest last.
    pub(crate) fn put_backup(&self, from: &Path, folder: &str) -> anyhow::Result<()> {
        let manifest = Manifest::read(from)?;
        for file in manifest.copies().map(|copy| &copy.file[..]).chain([MANIFEST]) {
            let name = format!("{folder}/{file}");
            let path = from.join(file);
            match &self.directory {
                _ if path.metadata()?.len() <= self.part_bytes => {
                    self.put(&name, std::fs::read(path)?)?;
                }
                Some(root) => copy_durably(&path, root, &name)
                    .with_context(|| format!("can't write {}", self.display_name(&name)))?,
                None => self.upload(from, &path, &name)?,
            }
        }
        Ok(())
    }

    /// Writes a large file of the backup in the directory `from` into a bucket.
    pub(super) fn upload(&self, from: &Path, path: &Path, name: &str) -> anyhow::Result<()> {
        let had_checksums = self.client.in_force().has_checksums;
        let uploaded = self.upload_in_parts(path, name);
        // After a complete upload, there is nothing to abort.
        let uploaded = uploaded.and(self.abort_upload(from));
        // An upload must announce its checksums, so it begins anew if the store asks for them.
        if uploaded.is_err() && !had_checksums && self.client.in_force().has_checksums {
            return self.upload(from, path, name);
        }
        uploaded
    }

    /// Aborts the upload that `put_backup` has left open for this directory, also in a killed
    /// process.
    pub(crate) fn abort_upload(&self, from: &Path) -> anyhow::Result<()> {
        // Without a readable note, no upload is known to be open.
        let note = std::fs::read(from.join(OPEN_UPLOAD)).unwrap_or_default();
        let Ok((name, id)) = serde_json::from_slice::<(String, MultipartId)>(&note) else {
            return Ok(());
        };
        if self.directory.is_some() {
            return Ok(());
        }
        let abort = async |client: &Client| {
            if_found(parts(client).abort_multipart(&name.as_str().into(), &id).await)
        };
        self.runtime.block_on(self.request("abort the upload of", &name, 0, abort))?;
        _ = std::fs::remove_file(from.join(OPEN_UPLOAD));
        Ok(())
    }

    /// Makes the backup in a folder readable: where it lies in a directory, or as a temporary copy
    /// from a bucket. A file that the bucket lacks is a [`Damaged`] error.
    pub(crate) fn fetch_backup(
        &self,
        folder: &str,
        progress: &mut Progress,
    ) -> anyhow::Result<Fetched> {
        if let Some(root) = &self.directory {
            let directory = if folder.is_empty() { root.clone() } else { root.join(folder) };
            return Ok(Fetched { directory, _copy: None });
        }
        let name = format!("{folder}/{MANIFEST}");
        let Some(text) = self.get(&name)? else {
            bail!(Damaged(format!("{} holds no complete backup", self.display_name(folder))));
        };
        let manifest = Manifest::parse(&String::from_utf8_lossy(&text)).map_err(|error| {
            Damaged(format!("{} is damaged: {error:#}", self.display_name(&name)))
        })?;
        let copy = tempfile::tempdir().with_context(temporary_trouble)?;
        std::fs::write(copy.path().join(MANIFEST), text).with_context(temporary_trouble)?;
        for shard in manifest.copies() {
            let file =
                File::create(copy.path().join(&shard.file)).with_context(temporary_trouble)?;
            let name = format!("{folder}/{}", shard.file);
            self.runtime.block_on(self.download(&name, file, progress))?;
        }
        Ok(Fetched { directory: copy.path().to_owned(), _copy: Some(copy) })
    }

    /// Copies one file of the store into `to`, part by part.
    async fn download(
        &self,
        name: &str,
        mut to: File,
        progress: &mut Progress,
    ) -> anyhow::Result<()> {
        let path = &name.into();
        let missing = || Damaged(format!("{} is missing", self.display_name(name)));
        let head =
            self.request("read", name, 0, async |client| if_found(client.objects.head(path).await));
        let len = head.await?.ok_or_else(missing)?.size;
        for start in (0..len).step_by(self.part_bytes as usize) {
            progress.show(|| format!("fetching {name}: {} of {}", mib(start), mib(len)));
            let end = len.min(start + self.part_bytes);
            let read =
                async |client: &Client| if_found(client.objects.get_range(path, start..end).await);
            let part = self.request("read", name, end - start, read).await?.ok_or_else(missing)?;
            to.write_all(&part).with_context(temporary_trouble)?;
        }
        Ok(())
    }

    /// Writes a file as a multipart upload. After a failure, the caller must call `abort_upload`.
    fn upload_in_parts(&self, from: &Path, name: &str) -> anyhow::Result<()> {
        let path = name.into();
        let file = File::open(from)?;
        let len = file.metadata()?.len();
        let note = from.with_file_name(OPEN_UPLOAD);
        // A request that is slow for its size gets a second attempt beside the first (`retry.rs`).
        // Two attempts to create the upload would leave one open. So even the small requests get
        // the long time limit of the parts.
        let bytes = PARTS_AT_ONCE as u64 * self.part_bytes;
        self.runtime.block_on(async {
            let create = async |client: &Client| parts(client).create_multipart(&path).await;
            let id = self.request("write", name, bytes, create).await?;
            std::fs::write(&note, serde_json::to_vec(&(name, &id))?)?;
            let upload_part = async |number: u64| {
                ensure!(!self.is_ending(), "the upload was interrupted");
                let mut part =
                    vec![0; self.part_bytes.min(len - number * self.part_bytes) as usize];
                file.read_exact_at(&mut part, number * self.part_bytes)?;
                let part = PutPayload::from(part);
                let put = async |client: &Client| {
                    parts(client).put_part(&path, &id, number as usize, part.clone()).await
                };
                self.request("write", name, bytes, put).await
            };
            let uploads = stream::iter(0..len.div_ceil(self.part_bytes)).map(upload_part);
            let uploaded: Vec<_> = uploads.buffered(PARTS_AT_ONCE).try_collect().await?;
            let complete = async |client: &Client| {
                match parts(client).complete_multipart(&path, &id, uploaded.clone()).await {
                    // An attempt whose reply was lost has completed the upload.
                    Err(Error::NotFound { .. })
                        if client.objects.head(&path).await?.size == len =>
                    {
                        Ok(())
                    }
                    outcome => outcome.map(drop),
                }
            };
            self.request("write", name, bytes, complete).await?;
            Ok(std::fs::remove_file(&note)?)
        })
    }
}

fn parts(client: &Client) -> &dyn MultipartStore {
    client.parts.as_deref().expect("only a bucket gets uploads in parts")
}

/// Copies a file to `name` below `root`, and syncs the file and its folders. The copy needs no
/// temporary name, since a backup counts only with its manifest.
fn copy_durably(from: &Path, root: &Path, name: &str) -> std::io::Result<()> {
    let to = root.join(name.trim_start_matches('/'));
    to.parent().map_or(Ok(()), std::fs::create_dir_all)?;
    std::fs::copy(from, &to)?;
    let mut created = to.ancestors().take_while(|path| path.starts_with(root));
    created.try_for_each(|path| File::open(path)?.sync_all())
}
