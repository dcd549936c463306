//! What the payloads of all protocols have in common: verification, columns, and the error for an invalid payload.

use dkc_types::error::ErrorCode;
use dkc_types::ids::{ClusterId, UnixMillis};
use dkc_types::keys::PackedKeys;
use dkc_types::limits::{
    CLUSTER_PROBLEMS_MAX, ERROR_TEXT_BYTES_MAX, FLATBUFFER_TABLE_OVERHEAD_BYTES, KEY_BYTES_MAX, NUMBER_MAX,
};
use flatbuffers::{
    FlatBufferBuilder, Follow, ForwardsUOffset, InvalidFlatbuffer, TableVerifier, VOffsetT, Vector, Verifiable,
    VerifierOptions, WIPOffset, root_with_opts,
};
use thiserror::Error;

/// Maximum nesting of tables in a flatbuffer.
const FLATBUFFER_DEPTH_MAX: usize = 8;

/// Why a payload is invalid. A server sends this to the client as the reply.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("{text}")]
pub struct PayloadError {
    /// `Malformed`, `TooLarge` or `Unsupported`.
    pub code: ErrorCode,
    /// One line for people.
    pub text: String,
}

impl PayloadError {
    #[doc(hidden)]
    pub fn malformed(text: impl Into<String>) -> PayloadError {
        PayloadError { code: ErrorCode::Malformed, text: text.into() }
    }

    #[doc(hidden)]
    pub fn too_large(what: &str, value: usize, value_max: usize) -> PayloadError {
        let text = format!("{what}: {value}, the limit is {value_max}");
        PayloadError { code: ErrorCode::TooLarge, text }
    }
}

/// Writes a column of bytes. `create_vector` does the same byte by byte, which takes far longer. Behind the column is a
/// zero that is no part of it.
#[doc(hidden)]
pub fn create_bytes<'a>(builder: &mut FlatBufferBuilder<'a>, bytes: &[u8]) -> WIPOffset<Vector<'a, u8>> {
    WIPOffset::new(builder.create_byte_string(bytes).value())
}

/// A text of at most [`ERROR_TEXT_BYTES_MAX`] bytes.
#[doc(hidden)]
pub fn truncate_text(text: &str) -> &str {
    let mut length = text.len().min(ERROR_TEXT_BYTES_MAX);
    while !text.is_char_boundary(length) {
        length -= 1;
    }
    &text[..length]
}

/// A column of texts.
type Texts<'a> = Vector<'a, ForwardsUOffset<&'a str>>;

/// Writes problems of the cluster, which are texts for people. Of a long one it writes only the beginning.
pub(crate) fn create_problems<'a>(
    builder: &mut FlatBufferBuilder<'a>,
    texts: &[String],
) -> Option<WIPOffset<Texts<'a>>> {
    let texts: Vec<_> = texts.iter().map(|text| builder.create_string(truncate_text(text))).collect();
    (!texts.is_empty()).then(|| builder.create_vector(&texts))
}

/// Reads what [`create_problems`] writes.
pub(crate) fn problems(texts: Option<Texts<'_>>) -> Result<Vec<String>, PayloadError> {
    let texts = texts.unwrap_or_default();
    if texts.len() > CLUSTER_PROBLEMS_MAX {
        return Err(PayloadError::too_large("problems of a cluster", texts.len(), CLUSTER_PROBLEMS_MAX));
    }
    let text = |text: &str| match text.len() {
        0..=ERROR_TEXT_BYTES_MAX => Ok(text.to_owned()),
        length => Err(PayloadError::too_large("bytes of a text", length, ERROR_TEXT_BYTES_MAX)),
    };
    texts.iter().map(text).collect()
}

/// Checks that a number is below [`NUMBER_MAX`], so that adding to it cannot overflow. Clients and stores have the same
/// limit: a store must accept what a gateway has accepted from a client.
#[doc(hidden)]
pub fn number(value: u64) -> Result<u64, PayloadError> {
    if value < NUMBER_MAX {
        Ok(value)
    } else {
        Err(PayloadError::malformed(format!("{value} is out of range: numbers must be below {NUMBER_MAX}")))
    }
}

/// A column of keys, borrowed from a payload and already checked: each key has 1 to [`KEY_BYTES_MAX`] bytes, and
/// together they are exactly `bytes`.
#[derive(Clone, Copy, Debug)]
pub struct Keys<'a> {
    bytes: &'a [u8],
    /// Where each key ends in `bytes`, little-endian.
    pub(crate) ends: &'a [[u8; 4]],
}

impl<'a> Keys<'a> {
    #[doc(hidden)]
    pub fn new(bytes: &'a [u8], ends: &'a [[u8; 4]], count_max: usize) -> Result<Keys<'a>, PayloadError> {
        if ends.len() > count_max {
            return Err(PayloadError::too_large("keys of a batch", ends.len(), count_max));
        }

        // One pass without branches. A batch is small enough that valid lengths cannot add up to a wrap-around of a
        // u32. So if every length and the last end are valid, every end is in bounds.
        let mut start = 0;
        let mut valid = true;
        for &end in ends {
            let end = u32::from_le_bytes(end);
            valid &= end.wrapping_sub(start).wrapping_sub(1) < KEY_BYTES_MAX as u32;
            start = end;
        }

        if !valid {
            return Err(invalid_key(ends));
        }
        if start as usize != bytes.len() {
            return Err(PayloadError::malformed("`key_ends` does not match the length of `keys`"));
        }
        Ok(Keys { bytes, ends })
    }

    /// Number of keys.
    #[must_use]
    pub fn len(&self) -> usize {
        self.ends.len()
    }

    /// Whether there are no keys. Never true in a request.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.ends.is_empty()
    }

    /// Bytes of all keys together.
    #[must_use]
    pub fn bytes(&self) -> &'a [u8] {
        self.bytes
    }

    /// The key at a position of the batch.
    ///
    /// # Panics
    /// If there are not as many keys.
    #[inline]
    #[must_use]
    pub fn key(&self, position: usize) -> &'a [u8] {
        let (onwards, length) = self.key_onwards(position);
        &onwards[..length]
    }

    /// All bytes from the start of the key at a position on, and the length of that key.
    #[inline]
    #[doc(hidden)]
    pub fn key_onwards(&self, position: usize) -> (&'a [u8], usize) {
        let end = u32::from_le_bytes(self.ends[position]);
        let start = if position == 0 { 0 } else { u32::from_le_bytes(self.ends[position - 1]) };
        (&self.bytes[start as usize..], (end - start) as usize)
    }

    /// The keys, in order.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = &'a [u8]> + use<'a> {
        let bytes = self.bytes;
        let mut start = 0;
        self.ends.iter().map(move |&end| {
            let end = u32::from_le_bytes(end) as usize;
            let key = &bytes[start..end];
            start = end;
            key
        })
    }
}

/// Says which key of a column is invalid, and why.
#[cold]
fn invalid_key(ends: &[[u8; 4]]) -> PayloadError {
    let mut start = 0;
    for (position, &end) in ends.iter().enumerate() {
        let end = u32::from_le_bytes(end);
        let text = match end.checked_sub(start) {
            None => return PayloadError::malformed(format!("key {position} ends before it starts")),
            Some(0) => format!("key {position} is empty"),
            Some(length) if length as usize > KEY_BYTES_MAX => {
                format!("key {position} has {length} bytes, the limit is {KEY_BYTES_MAX}")
            }
            Some(_) => {
                start = end;
                continue;
            }
        };
        return PayloadError { code: ErrorCode::TooLarge, text };
    }
    PayloadError::malformed("`key_ends` does not match the length of `keys`")
}

/// Verifies the fields of a table for the generated code. It is `TableVerifier::visit_field` without the trace of an
/// error. [`root`] reports no trace, and preparing one for each field doubles the cost of verification.
#[doc(hidden)]
pub trait VerifyField: Sized {
    fn verify_field<T: Verifiable>(
        self,
        name: &'static str,
        field: VOffsetT,
        is_required: bool,
    ) -> Result<Self, InvalidFlatbuffer>;
}

impl VerifyField for TableVerifier<'_, '_, '_> {
    #[inline(always)]
    fn verify_field<T: Verifiable>(
        mut self,
        name: &'static str,
        field: VOffsetT,
        is_required: bool,
    ) -> Result<Self, InvalidFlatbuffer> {
        match self.deref(field)? {
            Some(position) => T::run_verifier(self.verifier(), position)?,
            None if is_required => return Err(missing_required(name)),
            None => {}
        }
        Ok(self)
    }
}

#[cold]
fn missing_required(name: &'static str) -> InvalidFlatbuffer {
    InvalidFlatbuffer::MissingRequiredField { required: name.into(), error_trace: Default::default() }
}

/// Verifies a payload whose root is a `T`, with at most `tables_max` tables.
#[doc(hidden)]
pub fn root<'a, T: Follow<'a, Inner = T> + Verifiable + 'a>(
    payload: &'a [u8],
    tables_max: usize,
) -> Result<T, PayloadError> {
    let options = VerifierOptions {
        max_depth: tables_max.min(FLATBUFFER_DEPTH_MAX),
        max_tables: tables_max,
        max_apparent_size: payload.len() + tables_max * FLATBUFFER_TABLE_OVERHEAD_BYTES,
        ignore_missing_null_terminator: false,
    };
    root_with_opts::<T>(&options, payload).map_err(|error| {
        let text = error.to_string();
        PayloadError::malformed(format!("not a valid flatbuffer: {}", text.lines().next().unwrap_or_default()))
    })
}

/// A vector of scalars as it is in the payload: little-endian elements of `N` bytes, unaligned.
#[doc(hidden)]
pub fn elements<'a, T: 'a, const N: usize>(vector: Vector<'a, T>) -> &'a [[u8; N]] {
    vector.bytes().as_chunks().0
}

/// A cluster id. An absent one is read as 0, which is no cluster's id.
#[doc(hidden)]
pub fn cluster_id(vector: Option<Vector<'_, u8>>) -> Result<ClusterId, PayloadError> {
    match vector {
        None => Ok(ClusterId(0)),
        Some(vector) => {
            let bytes = vector.bytes();
            let bytes = <[u8; 16]>::try_from(bytes).map_err(|_| {
                PayloadError::malformed(format!("the cluster id has {} bytes instead of 16", bytes.len()))
            })?;
            Ok(ClusterId(u128::from_le_bytes(bytes)))
        }
    }
}

#[doc(hidden)]
pub fn owned_keys(bytes: Vector<'_, u8>, ends: Vector<'_, u32>, count_max: usize) -> Result<PackedKeys, PayloadError> {
    let keys = Keys::new(bytes.bytes(), elements(ends), count_max)?;
    let ends = keys.ends.iter().map(|&end| u32::from_le_bytes(end)).collect();
    Ok(PackedKeys { bytes: keys.bytes.to_vec(), ends })
}

#[doc(hidden)]
pub fn expect_length(column: &str, length: usize, expected: usize) -> Result<(), PayloadError> {
    if length == expected {
        return Ok(());
    }
    Err(PayloadError::malformed(format!("the column `{column}` has {length} elements instead of {expected}")))
}

#[doc(hidden)]
pub fn integers(vector: Vector<'_, i64>) -> Vec<i64> {
    elements(vector).iter().map(|&integer| i64::from_le_bytes(integer)).collect()
}

/// Writes a column of deadlines, unless it is empty.
#[doc(hidden)]
pub fn create_deadlines<'a>(
    builder: &mut FlatBufferBuilder<'a>,
    deadlines: &[Option<UnixMillis>],
) -> Option<WIPOffset<Vector<'a, u64>>> {
    let millis = deadlines.iter().map(|deadline| deadline.unwrap_or_default().0);
    (!deadlines.is_empty()).then(|| builder.create_vector_from_iter(millis))
}

/// Reads the deadlines of `count` keys. Empty if the column is absent.
#[doc(hidden)]
pub fn deadlines(column: Option<Vector<'_, u64>>, count: usize) -> Result<Vec<Option<UnixMillis>>, PayloadError> {
    let Some(column) = column else { return Ok(Vec::new()) };
    expect_length("deadlines", column.len(), count)?;
    Ok(column.iter().map(|millis| (millis > 0).then_some(UnixMillis(millis))).collect())
}
