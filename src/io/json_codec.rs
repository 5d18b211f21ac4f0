//! Length-prefixed JSON on a stream: a four-byte big-endian length, then the document.

use std::io;

use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::io::{AsyncRead, AsyncWrite};

use crate::Framing;

/// Maximum size of a document. An admission takes about 400 bytes for every member that has ever joined.
pub const MAX_DOCUMENT_BYTES: usize = 512 * 1024;
const FRAMING: Framing = Framing { max_bytes: MAX_DOCUMENT_BYTES, too_large: too_long };

/// Sends a document.
///
/// # Errors
/// Returns any I/O error, or `InvalidData` if the document exceeds [`MAX_DOCUMENT_BYTES`].
pub async fn write(stream: &mut (impl AsyncWrite + Unpin), document: &impl Serialize) -> io::Result<()> {
    let bytes = serde_json::to_vec(document).map_err(io::Error::other)?;
    FRAMING.write(stream, &bytes).await
}

/// Receives a document.
///
/// # Errors
/// Returns any I/O error, or `InvalidData` if the document is too large or malformed.
pub async fn read<T: DeserializeOwned>(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<T> {
    let bytes = FRAMING.read(stream).await?;
    serde_json::from_slice(&bytes).map_err(|e| io::Error::new(io::ErrorKind::InvalidData, e.to_string()))
}

fn too_long(length: usize) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("document too large: {length} bytes"))
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncWriteExt as _;

    use super::*;

    #[tokio::test]
    async fn round_trips_and_rejects_garbage() {
        let (mut one, mut other) = tokio::io::duplex(1 << 20);
        write(&mut one, &("x", 1)).await.unwrap();
        assert_eq!(read::<(String, u8)>(&mut other).await.unwrap(), ("x".to_owned(), 1));
        assert!(write(&mut one, &"x".repeat(MAX_DOCUMENT_BYTES)).await.is_err());
        one.write_all(&[0xff; 8]).await.unwrap();
        assert!(read::<String>(&mut other).await.is_err());
        one.write_all(b"\0\0\0\x02{]").await.unwrap();
    }
}
