//! Writes LEB128 varints: seven bits in each byte, the lowest first. A set high bit says that another byte follows.

/// Maps numbers near zero to small unsigned numbers, whatever their sign.
#[inline]
#[doc(hidden)]
pub fn zigzag(value: i64) -> u64 {
    ((value << 1) ^ (value >> 63)) as u64
}

#[inline]
#[doc(hidden)]
pub fn push_varint(out: &mut Vec<u8>, mut value: u64) {
    while value >= 0x80 {
        out.push(value as u8 | 0x80);
        value >>= 7;
    }
    out.push(value as u8);
}

#[doc(hidden)]
pub fn push_signed(out: &mut Vec<u8>, value: i64) {
    push_varint(out, zigzag(value));
}
