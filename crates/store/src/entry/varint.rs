//! The lengths inside an entry: LEB128 integers, read and written through raw pointers.

#[inline]
pub(super) fn varint_len(value: usize) -> usize {
    if value < 0x80 { 1 } else { (value.ilog2() / 7 + 1) as usize }
}

/// # Safety
/// `at` has room for `varint_len(value)` bytes.
#[inline(always)]
pub(super) unsafe fn write_varint(at: *mut u8, mut value: usize) -> usize {
    let mut len = 0;
    while value >= 0x80 {
        // SAFETY: the caller guarantees room for the whole varint.
        unsafe { at.add(len).write(value as u8 | 0x80) };
        value >>= 7;
        len += 1;
    }
    // SAFETY: the caller guarantees room for the whole varint.
    unsafe { at.add(len).write(value as u8) };
    len + 1
}

/// # Safety
/// `at` points to a varint that `write_varint` wrote.
#[inline(always)]
pub(super) unsafe fn read_varint(at: *const u8) -> (usize, usize) {
    // SAFETY: the caller guarantees a valid varint, which has at least one byte.
    let first = unsafe { at.read() };
    if first < 0x80 {
        return (first as usize, 1);
    }
    let (mut value, mut len) = ((first & 0x7f) as usize, 1);
    loop {
        // SAFETY: a byte with its high bit set is followed by another.
        let byte = unsafe { at.add(len).read() };
        value |= ((byte & 0x7f) as usize) << (7 * len);
        len += 1;
        if byte < 0x80 {
            return (value, len);
        }
    }
}
