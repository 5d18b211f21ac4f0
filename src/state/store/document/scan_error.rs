//! The errors of validating and decoding a change chunk.

/// The reason a chunk was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ScanError {
    /// The bytes are not an uncompressed change chunk.
    #[error("not an uncompressed change chunk")]
    NotAChange,
    /// The chunk is truncated or its lengths are inconsistent.
    #[error("malformed change chunk")]
    Malformed,
    /// The chunk is well-formed but uses a feature that Skein never writes.
    #[error("unsupported change chunk with {0}")]
    Unsupported(&'static str),
    /// A column expands to too many rows.
    #[error("change expands to more than {max} rows")]
    TooManyRows {
        /// The row limit.
        max: usize,
    },
    /// A list or string in the chunk exceeds its limit.
    #[error("change chunk with too many or too long {0}")]
    TooLong(&'static str),
}
