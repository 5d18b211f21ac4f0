//! CBOR codecs for the types in gossip messages that have no encoding of their own.

use minicbor::decode::Error as DecodeError;
use minicbor::{Decoder, Encoder};

use skein_base::ids::NodeId;

use super::VersionVector;

/// Maximum number of origins in a version vector.
const MAX_ORIGINS: u64 = 64;

/// Encodes a version vector.
pub fn encode_version_vector(vector: &VersionVector) -> Vec<u8> {
    let mut encoder = Encoder::new(Vec::new());
    numbers::encode(vector, &mut encoder, &mut ()).expect("writing to a Vec cannot fail");
    encoder.into_writer()
}

/// Decodes a version vector.
///
/// # Errors
/// [`Malformed`] if the bytes are invalid or list too many origins.
pub fn decode_version_vector(bytes: &[u8]) -> Result<VersionVector, Malformed> {
    numbers::decode(&mut Decoder::new(bytes), &mut ()).map_err(|e| Malformed(e.to_string()))
}

fn node(decoder: &mut Decoder<'_>) -> Result<NodeId, DecodeError> {
    let bytes = decoder.bytes()?;
    let bytes = bytes.try_into().map_err(|_| DecodeError::message("a node id has 32 bytes"))?;
    Ok(NodeId(bytes))
}

fn length(decoder: &mut Decoder<'_>, max: u64) -> Result<u64, DecodeError> {
    match decoder.array()? {
        Some(length) if length <= max => Ok(length),
        _ => Err(DecodeError::message("too long")),
    }
}

/// `[[node, incarnation, number]]`.
pub(super) mod numbers {
    use minicbor::decode::Error as DecodeError;
    use minicbor::encode::{Error, Write};
    use minicbor::{Decoder, Encoder};

    use super::{MAX_ORIGINS, VersionVector, length, node};

    pub fn encode<C, W: Write>(numbers: &VersionVector, e: &mut Encoder<W>, _: &mut C) -> Result<(), Error<W::Error>> {
        e.array(numbers.len() as u64)?;
        for (node, (incarnation, number)) in numbers {
            e.array(3)?.bytes(&node.0)?.u64(*incarnation)?.u64(*number)?;
        }
        Ok(())
    }

    pub fn decode<C>(d: &mut Decoder<'_>, _: &mut C) -> Result<VersionVector, DecodeError> {
        let mut numbers = VersionVector::new();
        for _ in 0..length(d, MAX_ORIGINS)? {
            if length(d, 3)? != 3 {
                return Err(DecodeError::message("a number has three fields"));
            }
            numbers.insert(node(d)?, (d.u64()?, d.u64()?));
        }
        Ok(numbers)
    }
}

/// `[node, incarnation]`.
pub(super) mod origin {
    use minicbor::decode::Error as DecodeError;
    use minicbor::encode::{Error, Write};
    use minicbor::{Decoder, Encoder};

    use super::super::Origin;
    use super::{length, node};

    pub fn encode<C, W: Write>(origin: &Origin, e: &mut Encoder<W>, _: &mut C) -> Result<(), Error<W::Error>> {
        e.array(2)?.bytes(&origin.node.0)?.u64(origin.incarnation)?;
        Ok(())
    }

    pub fn decode<C>(d: &mut Decoder<'_>, _: &mut C) -> Result<Origin, DecodeError> {
        if length(d, 2)? != 2 {
            return Err(DecodeError::message("an origin has two fields"));
        }
        Ok(Origin { node: node(d)?, incarnation: d.u64()? })
    }
}

/// Ids, concatenated into one byte string.
pub(super) mod ids {
    use minicbor::decode::Error as DecodeError;
    use minicbor::encode::{Error, Write};
    use minicbor::{Decoder, Encoder};

    use crate::store::RecordId;

    use super::super::message::MAX_FRAME_IDS;

    pub fn encode<C, W: Write>(ids: &[RecordId], e: &mut Encoder<W>, _: &mut C) -> Result<(), Error<W::Error>> {
        e.bytes(&ids.iter().flat_map(|id| id.0).collect::<Vec<u8>>())?;
        Ok(())
    }

    pub fn decode<C>(d: &mut Decoder<'_>, _: &mut C) -> Result<Vec<RecordId>, DecodeError> {
        let (ids, rest) = d.bytes()?.as_chunks::<16>();
        if !rest.is_empty() {
            return Err(DecodeError::message("not a list of ids"));
        }
        if ids.len() > MAX_FRAME_IDS {
            return Err(DecodeError::message(format!("{} ids are listed, at most {MAX_FRAME_IDS} may be", ids.len())));
        }
        Ok(ids.iter().map(|id| RecordId(*id)).collect())
    }
}

/// Ranges, concatenated into one byte string. Each is its prefix followed by its depth.
pub(super) mod ranges {
    use minicbor::decode::Error as DecodeError;
    use minicbor::encode::{Error, Write};
    use minicbor::{Decoder, Encoder};

    use crate::store::Range;

    use super::super::message::MAX_FRAME_RANGES;

    pub fn encode<C, W: Write>(ranges: &[Range], e: &mut Encoder<W>, _: &mut C) -> Result<(), Error<W::Error>> {
        e.bytes(&ranges.iter().flat_map(|range| to_bytes(*range)).collect::<Vec<u8>>())?;
        Ok(())
    }

    pub fn decode<C>(d: &mut Decoder<'_>, _: &mut C) -> Result<Vec<Range>, DecodeError> {
        let (ranges, rest) = d.bytes()?.as_chunks::<9>();
        if !rest.is_empty() {
            return Err(DecodeError::message("not a list of ranges"));
        }
        if ranges.len() > MAX_FRAME_RANGES {
            return Err(DecodeError::message(format!(
                "{} ranges are listed, at most {MAX_FRAME_RANGES} may be",
                ranges.len()
            )));
        }
        ranges.iter().map(of_bytes).collect()
    }

    pub fn to_bytes(range: Range) -> [u8; 9] {
        let mut bytes = [range.depth(); 9];
        bytes[..8].copy_from_slice(&range.path().to_be_bytes());
        bytes
    }

    pub fn of_bytes(bytes: &[u8; 9]) -> Result<Range, DecodeError> {
        let [path @ .., depth] = *bytes;
        Range::new(u64::from_be_bytes(path), depth).ok_or_else(|| DecodeError::message("not a range"))
    }
}

/// Probes, concatenated into one byte string. Each is its range followed by its subrange sums.
pub(super) mod probes {
    use minicbor::decode::Error as DecodeError;
    use minicbor::encode::{Error, Write};
    use minicbor::{Decoder, Encoder};

    use crate::store::PARTS;

    use super::super::fingerprint::Probe;
    use super::super::message::MAX_PROBES;
    use super::ranges;

    const BYTES: usize = 9 + 8 * PARTS;

    pub fn encode<C, W: Write>(probes: &[Probe], e: &mut Encoder<W>, _: &mut C) -> Result<(), Error<W::Error>> {
        let mut bytes = Vec::with_capacity(probes.len() * BYTES);
        for probe in probes {
            bytes.extend(ranges::to_bytes(probe.range));
            bytes.extend(probe.sums.iter().flat_map(|sum| sum.to_be_bytes()));
        }
        e.bytes(&bytes)?;
        Ok(())
    }

    pub fn decode<C>(d: &mut Decoder<'_>, _: &mut C) -> Result<Vec<Probe>, DecodeError> {
        let (probes, rest) = d.bytes()?.as_chunks::<BYTES>();
        if !rest.is_empty() {
            return Err(DecodeError::message("not a list of probes"));
        }
        if probes.len() > MAX_PROBES {
            return Err(DecodeError::message(format!(
                "{} ranges are probed, at most {MAX_PROBES} may be",
                probes.len()
            )));
        }
        probes.iter().map(of_bytes).collect()
    }

    fn of_bytes(bytes: &[u8; BYTES]) -> Result<Probe, DecodeError> {
        let (range, sums) = bytes.split_first_chunk::<9>().ok_or_else(|| DecodeError::message("not a probe"))?;
        let (sums, _) = sums.as_chunks::<8>();
        let mut probe = Probe { range: ranges::of_bytes(range)?, sums: [0; PARTS] };
        probe.sums.iter_mut().zip(sums).for_each(|(sum, bytes)| *sum = u64::from_be_bytes(*bytes));
        Ok(probe)
    }
}

/// Records, as an array of byte strings.
pub(super) mod records {
    use std::sync::Arc;

    use minicbor::decode::Error as DecodeError;
    use minicbor::encode::{Error, Write};
    use minicbor::{Decoder, Encoder};

    use super::super::message::{MAX_FRAME_RECORDS, Records};
    use super::length;

    pub fn encode<C, W: Write>(records: &Records, e: &mut Encoder<W>, _: &mut C) -> Result<(), Error<W::Error>> {
        match records {
            Records::Raw(raws) => {
                e.array(raws.len() as u64)?;
                for raw in raws.iter() {
                    e.bytes(raw)?;
                }
            }
            Records::Verified { records, .. } => {
                e.array(records.len() as u64)?;
                for record in records {
                    e.bytes(&record.record().raw)?;
                }
            }
        }
        Ok(())
    }

    pub fn decode<C>(d: &mut Decoder<'_>, _: &mut C) -> Result<Records, DecodeError> {
        let count = length(d, MAX_FRAME_RECORDS as u64)?;
        let raws: Result<Vec<Arc<[u8]>>, _> = (0..count).map(|_| d.bytes().map(Arc::from)).collect();
        Ok(Records::Raw(raws?.into()))
    }
}

/// Error returned for bytes that are not a valid gossip message.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("malformed gossip message: {0}")]
pub struct Malformed(pub String);
