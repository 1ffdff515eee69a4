//! Streaming uploads. An object is sent in parts while it is produced, and becomes visible only
//! when it is complete.

use super::keys::object_path;
use super::{Store, StoreError, StoreErrorKind, StoreInner, WRITE_CHUNK_BYTES};
use bytes::Bytes;
use object_store::{MultipartUpload, ObjectStoreExt, PutPayload};
use std::collections::VecDeque;
use std::fmt;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use tokio::runtime::Runtime;
use tokio::task::JoinHandle;

/// Size of an upload part, in bytes. Stores allow a few thousand parts of at least 5 MiB each. Some
/// require all parts except the last to have the same size.
const PART_BYTES: usize = 16 << 20;
/// The smallest part size that S3 accepts, in bytes.
const MIN_PART_BYTES: usize = 5 << 20;
/// Maximum number of multipart upload parts that are uploaded concurrently.
const MAX_CONCURRENT_PARTS: usize = 2;

/// An upload in progress, which will replace any object with the same name. The object is invisible
/// until the upload completes. Dropping an incomplete upload aborts it.
pub struct Upload {
    objects: StoreInner,
    runtime: Arc<Runtime>,
    name: String,
    part_bytes: usize,
    /// Whether the upload must not replace an object; see [`Self::if_absent`].
    requires_absent: bool,
    buffered: VecDeque<Bytes>,
    buffered_bytes: usize,
    bytes: u64,
    parts: Option<Box<dyn MultipartUpload>>,
    in_flight: VecDeque<JoinHandle<object_store::Result<()>>>,
}

impl fmt::Debug for Upload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Upload").field("name", &self.name).finish_non_exhaustive()
    }
}

impl Store {
    /// Starts an upload that replaces any object with this name when it completes. A small object
    /// is sent in a single request at completion.
    pub fn upload(&self, name: &str) -> Upload {
        Upload {
            objects: self.inner.clone(),
            runtime: Arc::clone(&self.runtime),
            name: name.to_owned(),
            part_bytes: PART_BYTES,
            requires_absent: false,
            buffered: VecDeque::new(),
            buffered_bytes: 0,
            bytes: 0,
            parts: None,
            in_flight: VecDeque::new(),
        }
    }
}

impl Store {
    /// Atomically replaces an object. The old object remains readable until the new one is
    /// complete.
    pub(crate) fn replace(&self, name: &str, bytes: Bytes) -> Result<(), StoreError> {
        self.inner.record_change(name);
        let mut upload = self.upload(name);
        upload.write(bytes)?;
        upload.complete()
    }

    /// Creates an object from the first `len` bytes of a file. A large object is sent in parts, so
    /// that it is never in memory at once. Such an upload is not conditional, so `name` must be
    /// unique.
    pub(crate) fn create_from_file(
        &self,
        name: &str,
        file: &File,
        len: u64,
    ) -> Result<(), StoreError> {
        use StoreErrorKind as K;
        let read = |offset: u64, max_bytes: usize| {
            let left = usize::try_from(len - offset).unwrap_or(usize::MAX);
            let mut bytes = vec![0; left.min(max_bytes)];
            file.read_exact_at(&mut bytes, offset).map(|()| bytes).map_err(|error| StoreError {
                doing: "uploading",
                object: self.full_name(name),
                kind: K::Other,
                cause: format!("cannot read the temporary file: {error}"),
            })
        };
        let upload_parts = || -> Result<(), StoreError> {
            let mut upload = self.upload(name);
            upload.part_bytes = MIN_PART_BYTES;
            for offset in (0..len).step_by(WRITE_CHUNK_BYTES) {
                upload.write(read(offset, WRITE_CHUNK_BYTES)?.into())?;
            }
            upload.complete()
        };
        if len > PART_BYTES as u64 {
            match upload_parts() {
                // An archive's storage does not have to support or permit multipart uploads.
                Err(error)
                    if !matches!(error.kind, K::Unavailable | K::Throttled | K::Unreachable) => {}
                uploaded => return uploaded,
            }
        }
        self.create(name, read(0, usize::MAX)?)
    }
}

impl Upload {
    /// Makes the completion fail with [`StoreErrorKind::Exists`] if the name is taken. Only S3 is
    /// asked for this, because only there can a host overwrite an object that it cannot detect.
    #[must_use]
    pub fn if_absent(mut self) -> Self {
        self.requires_absent = true;
        self
    }

    /// Sends the request that makes the object visible.
    fn publish<T>(&self, request: impl Future<Output = T>) -> T {
        if self.requires_absent {
            self.runtime.block_on(super::s3::if_absent(request))
        } else {
            self.runtime.block_on(request)
        }
    }

    /// Appends bytes to the upload.
    ///
    /// # Errors
    /// [`StoreError`] if sending this part or an earlier part failed.
    pub fn write(&mut self, bytes: Bytes) -> Result<(), StoreError> {
        self.buffered_bytes += bytes.len();
        self.bytes = self.bytes.saturating_add(bytes.len() as u64);
        self.buffered.push_back(bytes);
        while self.buffered_bytes >= self.part_bytes {
            let part = self.take_part(self.part_bytes);
            self.send(part)?;
        }
        Ok(())
    }

    /// Completes the upload, which makes the object visible.
    ///
    /// # Errors
    /// [`StoreError`] if the upload failed. The object was not created in that case, unless
    /// [`StoreError::may_have_succeeded`] is true.
    pub fn complete(mut self) -> Result<(), StoreError> {
        let rest = self.take_part(self.buffered_bytes);
        if self.parts.is_none() {
            let path = object_path(&self.name);
            self.check_destination()?;
            let put = self.publish(self.objects.store.put(&path, rest));
            put.map_err(|error| self.error(&error))?;
            return self.check_size();
        }
        if rest.content_length() > 0 {
            self.send(rest)?;
        }
        while !self.in_flight.is_empty() {
            self.wait_for_oldest_part()?;
        }
        let Some(mut parts) = self.parts.take() else { return Ok(()) };
        if let Err(error) = self.publish(parts.complete()) {
            let fault = self.error(&error);
            // Do not abort an upload that the store may have completed.
            if !fault.may_have_succeeded() {
                self.parts = Some(parts);
            }
            return Err(fault);
        }
        self.check_size()
    }

    /// Checks, before the first byte is sent, that the object would be stored at the named location.
    fn check_destination(&self) -> Result<(), StoreError> {
        self.objects.check_root("writing", &self.name)?;
        self.runtime.block_on(self.objects.check_bucket(&self.name))
    }

    /// Removes the first `len` buffered bytes and returns them as an upload part.
    fn take_part(&mut self, len: usize) -> PutPayload {
        let (mut left, mut part) = (len, Vec::new());
        while left > 0 {
            let Some(mut bytes) = self.buffered.pop_front() else { break };
            if bytes.len() > left {
                self.buffered.push_front(bytes.split_off(left));
            }
            left -= bytes.len();
            part.push(bytes);
        }
        self.buffered_bytes -= len - left;
        part.into_iter().collect()
    }

    fn send(&mut self, part: PutPayload) -> Result<(), StoreError> {
        while self.in_flight.len() >= MAX_CONCURRENT_PARTS {
            self.wait_for_oldest_part()?;
        }
        if self.parts.is_none() {
            let path = object_path(&self.name);
            self.check_destination()?;
            let begun = self.runtime.block_on(self.objects.store.put_multipart(&path));
            self.parts = Some(begun.map_err(|error| self.error(&error))?);
        }
        if let Some(parts) = &mut self.parts {
            self.in_flight.push_back(self.runtime.spawn(parts.put_part(part)));
        }
        Ok(())
    }

    fn wait_for_oldest_part(&mut self) -> Result<(), StoreError> {
        let Some(part) = self.in_flight.pop_front() else { return Ok(()) };
        match self.runtime.block_on(part) {
            Ok(sent) => sent.map_err(|error| self.error(&error)),
            Err(error) => Err(self.error(&error.into())),
        }
    }

    /// Checks that the stored object's size equals the number of uploaded bytes.
    fn check_size(&self) -> Result<(), StoreError> {
        let got = self.runtime.block_on(self.objects.head(&self.name))?.size;
        match got == self.bytes {
            true => Ok(()),
            false => Err(StoreError {
                doing: "uploading",
                object: self.objects.full_name(&self.name),
                kind: StoreErrorKind::Other,
                cause: format!(
                    "size mismatch after the upload: the stored object has {got} bytes, expected \
                     {}",
                    self.bytes
                ),
            }),
        }
    }

    fn error(&self, error: &object_store::Error) -> StoreError {
        self.objects.error("uploading", &self.name, error)
    }
}

impl Drop for Upload {
    fn drop(&mut self) {
        for part in self.in_flight.drain(..) {
            part.abort();
        }
        if let Some(mut parts) = self.parts.take() {
            // The original failure was already reported. Leftover parts are left to the bucket's
            // lifecycle rule for incomplete uploads.
            let _ = self.runtime.block_on(parts.abort());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::faulty_store;
    use super::*;
    use rekindle_testkit::fault_store::{Fault, Op, When};

    fn bytes(len: usize) -> Bytes {
        (0..len).map(|n| (n / 251) as u8).collect::<Vec<_>>().into()
    }

    fn upload_chunks(store: &Store, pieces: &[usize]) -> Result<(), StoreError> {
        let whole = bytes(pieces.iter().sum());
        let mut upload = store.upload("object");
        let mut at = 0;
        for piece in pieces {
            upload.write(whole.slice(at..at + piece))?;
            at += piece;
        }
        upload.complete()
    }

    #[test]
    fn large_object_is_uploaded_in_parts() {
        let check = |pieces: &[usize], parts: usize| {
            let (objects, store) = faulty_store();
            upload_chunks(&store, pieces).unwrap();
            let sent = objects.log().iter().filter(|(op, _)| *op == Op::Part).count();
            assert_eq!(sent, parts, "{pieces:?}");
            let existing = store.read("object", u64::MAX).unwrap();
            assert!(existing == bytes(pieces.iter().sum()), "{pieces:?}");
        };
        check(&[], 0);
        check(&[10], 0);
        check(&[PART_BYTES - 1], 0);
        check(&[PART_BYTES], 1);
        check(&[PART_BYTES - 1, 2], 2);
        check(&[1, 2 * PART_BYTES, PART_BYTES], 4);
    }

    /// After a failure at any step, the object does not exist and no parts remain.
    #[test]
    fn an_upload_that_fails_leaves_nothing() {
        for number in 1..=5 {
            let (objects, store) = faulty_store();
            objects.fail(Fault::Error, When::Once(number));
            upload_chunks(&store, &[PART_BYTES, PART_BYTES, 1]).unwrap_err();
            let ended = objects.log();
            objects.heal();
            let missing = store.read("object", u64::MAX).unwrap_err();
            assert_eq!(missing.kind, StoreErrorKind::NotFound, "{number}");
            let begun = number > 1;
            // The upload is not aborted if the store may have completed it despite the error.
            let given_up = ended.iter().any(|(op, _)| *op == Op::Abort);
            assert_eq!(given_up, begun && number < 5, "{number}: {ended:?}");
        }
    }

    #[test]
    fn large_file_is_sent_in_small_parts_if_the_store_accepts_them() {
        let check = |len: usize, fault: Option<Fault>, parts: usize| {
            let (objects, store) = faulty_store();
            if let Some(fault) = fault {
                objects.fail(fault, When::Once(1));
            }
            let (file, content) = (tempfile::tempfile().unwrap(), bytes(len));
            file.write_all_at(&content, 0).unwrap();
            store.create_from_file("object", &file, len as u64).unwrap();
            assert_eq!(objects.log().iter().filter(|(op, _)| *op == Op::Part).count(), parts);
            assert!(store.read("object", u64::MAX).unwrap() == content, "{len}");
        };
        check(10, None, 0);
        check(PART_BYTES + 1, None, 4);
        check(PART_BYTES + 1, Some(Fault::Denied), 0);
    }

    #[test]
    fn dropped_upload_is_aborted() {
        let (objects, store) = faulty_store();
        let mut upload = store.upload("object");
        upload.write(bytes(PART_BYTES)).unwrap();
        drop(upload);
        assert_eq!(objects.log().last().unwrap().0, Op::Abort);
    }
}
