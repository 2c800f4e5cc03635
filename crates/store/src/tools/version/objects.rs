//! Reads the format version of a log without changing it.

use futures::{StreamExt, stream};

use crate::bucket::prefixes;
use crate::error::StoreError;
use crate::objects::client::Client;
use crate::objects::format::{Chunk, Format, HEARTBEAT_BYTES};
use crate::objects::link::DOWNLOADS;
use crate::objects::names;
use crate::options::objects::ObjectOptions;
use crate::rows::version::FormatVersion;

impl FormatVersion {
    /// Reads that of a log in an object store, which a broker may be serving. It is at least 2.
    ///
    /// # Errors
    /// [`StoreError::Unusable`] if there is no log, [`StoreError::ObjectStore`],
    /// [`StoreError::BadObject`].
    pub async fn of_objects(options: &ObjectOptions) -> Result<Self, StoreError> {
        let client = &Client::new(options.objects.clone(), options.request_timeout);
        let mut version = guarded(client).await?.max(Self::V2);
        if version > Self::NEWEST {
            return Ok(version);
        }
        let mut chunks = client.list(prefixes::CHUNKS).await?;
        chunks.retain(|it| it.size > HEARTBEAT_BYTES && names::number_of(&it.name).is_some());
        let reads = stream::iter(chunks).map(|object| async move {
            let bytes = client.read(&object.name, object.size).await?;
            bytes.map(|bytes| Chunk::decode(&object.name, &bytes)).transpose()
        });
        let mut reads = reads.buffer_unordered(DOWNLOADS);
        while let Some(chunk) = reads.next().await {
            if let Some(chunk) = chunk? {
                version = version.max(Self::of_records(&chunk.records, chunk.segment.seed));
            }
        }
        // A checkpoint may have removed chunks meanwhile, but only after storing their guard.
        Ok(version.max(guarded(client).await?))
    }
}

async fn guarded(client: &Client) -> Result<FormatVersion, StoreError> {
    let claims = client.list(prefixes::CLAIMS).await?;
    if claims.is_empty() {
        return Err(client.unusable("there is no log; check objectStoreUrl and brokerName"));
    }
    Ok(FormatVersion::of_guards(|version| {
        let guard = names::claim(version.guard_epoch());
        claims.iter().any(|claim| claim.name == guard)
    }))
}
