//! Sequential reading of a large object, with concurrent read-ahead.

use super::keys::object_path;
use super::{Store, StoreError, StoreErrorKind, StoreInner};
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use object_store::{GetOptions, GetResult};
use std::sync::Arc;
use tokio::runtime::Runtime;
use tokio::sync::mpsc::{Receiver, Sender, channel};

/// Size of each range request, in bytes.
const CHUNK_BYTES: u64 = 8 << 20;
/// Maximum number of concurrent range requests.
const READ_AHEAD: usize = 4;

/// An iterator over the consecutive chunks of an object. All chunks come from the same version of
/// the object: replacing the object during the read causes an error.
#[derive(Debug)]
pub struct ObjectReader {
    size: u64,
    /// Keeps the runtime alive while requests are running.
    _runtime: Arc<Runtime>,
    chunks: Receiver<Result<Bytes, StoreError>>,
}

impl ObjectReader {
    /// Size of the object, in bytes.
    pub fn size(&self) -> u64 {
        self.size
    }
}

impl Iterator for ObjectReader {
    type Item = Result<Bytes, StoreError>;

    /// Blocks until the next chunk is available.
    fn next(&mut self) -> Option<Self::Item> {
        self.chunks.blocking_recv()
    }
}

impl Store {
    /// Starts reading a large object sequentially.
    ///
    /// # Errors
    /// [`StoreError`] if the first request fails.
    pub fn reader(&self, name: &str) -> Result<ObjectReader, StoreError> {
        let first = self.runtime.block_on(self.inner.get_chunk(name, 0..CHUNK_BYTES, None));
        let first = match first {
            Ok(first) => first,
            // A range request always fails for an empty object.
            Err(error) => return self.empty_reader(name).ok_or(error),
        };
        let (size, tag) = (first.meta.size, first.meta.e_tag.clone());
        let (to, pieces) = channel(1);
        let (objects, name) = (self.inner.clone(), name.to_owned());
        self.runtime.spawn(async move { objects.send_chunks(&name, first, tag, &to).await });
        Ok(ObjectReader { size, chunks: pieces, _runtime: Arc::clone(&self.runtime) })
    }

    fn empty_reader(&self, name: &str) -> Option<ObjectReader> {
        let existing = self.read(name, 0).ok()?;
        let _runtime = Arc::clone(&self.runtime);
        existing.is_empty().then(|| ObjectReader { size: 0, chunks: channel(1).1, _runtime })
    }
}

impl StoreInner {
    pub(super) async fn get_chunk(
        &self,
        name: &str,
        range: std::ops::Range<u64>,
        tag: Option<String>,
    ) -> Result<GetResult, StoreError> {
        let path = object_path(name);
        let plain = GetOptions { range: Some(range.into()), ..GetOptions::default() };
        let conditional = GetOptions { if_match: tag, ..plain.clone() };
        let found = match self.store.get_opts(&path, conditional.clone()).await {
            // If the server rejects `If-Match`, check the condition against its response.
            Err(error)
                if self.error("reading", name, &error).kind == StoreErrorKind::Unsupported =>
            {
                let found = self.store.get_opts(&path, plain).await;
                found.and_then(|found| conditional.check_preconditions(&found.meta).map(|()| found))
            }
            found => found,
        };
        found.map_err(|error| {
            let fault = self.error("reading", name, &error);
            match fault.kind {
                StoreErrorKind::Exists => StoreError {
                    kind: StoreErrorKind::Unavailable,
                    cause: "the object was replaced while it was being read".to_owned(),
                    ..fault
                },
                _ => fault,
            }
        })
    }

    /// Sends the object's chunks to `to` in order, until a read fails or the receiver is dropped.
    async fn send_chunks(
        &self,
        name: &str,
        first: GetResult,
        tag: Option<String>,
        to: &Sender<Result<Bytes, StoreError>>,
    ) {
        let size = first.meta.size;
        let first = self.read_body(name, first, size.min(CHUNK_BYTES));
        let rest = (1..size.div_ceil(CHUNK_BYTES)).map(|number| {
            let begin = number.saturating_mul(CHUNK_BYTES);
            let end = begin.saturating_add(CHUNK_BYTES).min(size);
            let tag = tag.clone();
            async move {
                let found = self.get_chunk(name, begin..end, tag).await?;
                self.read_body(name, found, end - begin).await
            }
        });
        let rest = stream::iter(rest).buffered(READ_AHEAD);
        let mut pieces = std::pin::pin!(stream::once(first).chain(rest));
        while let Some(piece) = pieces.next().await {
            let failed = piece.is_err();
            if to.send(piece).await.is_err() || failed {
                return;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::faulty_store;
    use super::*;
    use rekindle_testkit::fault_store::{Fault, When};

    #[test]
    fn chunks_reassemble_the_object() {
        let (_, store) = faulty_store();
        for len in
            [0, 1, CHUNK_BYTES as usize, CHUNK_BYTES as usize + 1, 3 * CHUNK_BYTES as usize - 1]
        {
            let name = format!("object-{len}");
            let bytes: Vec<u8> = (0..len).map(|n| (n / 253) as u8).collect();
            store.create(&name, bytes.clone()).unwrap();
            let reader = store.reader(&name).unwrap();
            assert_eq!(reader.size(), len as u64);
            let pieces: Vec<Bytes> = reader.map(Result::unwrap).collect();
            assert!(pieces.concat() == bytes, "{len}");
        }
    }

    #[test]
    fn reports_failure_or_change_during_read() {
        let (objects, store) = faulty_store();
        store.create("object", vec![1; 2 * CHUNK_BYTES as usize]).unwrap();
        objects.fail(Fault::Truncated, When::Once(3));
        let read: Result<Vec<Bytes>, _> = store.reader("object").unwrap().collect();
        assert!(read.unwrap_err().to_string().contains("incomplete read"));
        objects.heal();
        let missing = store.reader("other").unwrap_err();
        assert_eq!(missing.kind, StoreErrorKind::NotFound);

        let mut replaced = store.upload("object");
        replaced.write(vec![2; 10].into()).unwrap();
        let tag = Some("\"another\"".to_owned());
        let changed = store.runtime.block_on(store.inner.get_chunk("object", 0..10, tag));
        assert!(changed.unwrap_err().cause.contains("was replaced"));
    }
}
