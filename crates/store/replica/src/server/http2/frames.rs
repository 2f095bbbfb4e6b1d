//! Splits one direction of an HTTP/2 connection into frame headers and payloads, without buffering payloads.

// Frame types of RFC 9113.
pub(super) const DATA: u8 = 0;
pub(super) const HEADERS: u8 = 1;
pub(super) const RST_STREAM: u8 = 3;
pub(super) const PING: u8 = 6;
pub(super) const GOAWAY: u8 = 7;

/// The largest payload that the server accepts. It closes the connection at a larger one.
const MAX_PAYLOAD_BYTES: usize = 16_384;

/// A frame's length (3 bytes), type, flags and stream id (4 bytes).
pub(super) type FrameHeader = [u8; 9];

/// What a range of bytes is.
pub(super) enum Part {
    /// The start of a header.
    Incomplete,
    /// The end of this header.
    Header(FrameHeader),
    /// Payload of a frame of this type.
    Payload(u8),
}

/// The position within the current frame.
#[derive(Default)]
pub(super) struct Frames {
    header: FrameHeader,
    header_bytes: usize,
    payload_left: usize,
}

impl Frames {
    /// Consumes the first part of `bytes`, and returns it with its length.
    pub(super) fn advance(&mut self, bytes: &[u8]) -> (Part, usize) {
        if self.payload_left > 0 {
            let length = self.payload_left.min(bytes.len());
            self.payload_left -= length;
            return (Part::Payload(self.header[3]), length);
        }
        let missing = &mut self.header[self.header_bytes..];
        let length = missing.len().min(bytes.len());
        missing[..length].copy_from_slice(&bytes[..length]);
        self.header_bytes += length;
        if self.header_bytes < self.header.len() {
            return (Part::Incomplete, length);
        }
        let [high, middle, low, ..] = self.header;
        (self.header_bytes, self.payload_left) = (0, u32::from_be_bytes([0, high, middle, low]) as usize);
        (Part::Header(self.header), length)
    }

    /// Returns the flags and the remaining length of the current frame, if it is a HEADERS frame of a valid size.
    pub(super) fn pending_header_block(&self) -> Option<(u8, usize)> {
        let [high, middle, low, kind, flags, ..] = self.header;
        let is_valid = u32::from_be_bytes([0, high, middle, low]) as usize <= MAX_PAYLOAD_BYTES;
        (self.payload_left > 0 && kind == HEADERS && is_valid).then_some((flags, self.payload_left))
    }

    pub(super) fn is_between_frames(&self) -> bool {
        self.header_bytes == 0 && self.payload_left == 0
    }
}
