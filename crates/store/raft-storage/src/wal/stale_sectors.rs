//! Recognizes the stale contents of a reused segment file.
//!
//! Syncing records is cheap only if their blocks were written before, so with new files every byte of the log is
//! written twice. A purged segment's file avoids that, but it holds stale data instead of zeros after the records.
//! Recovery must still distinguish a sector that a power failure left unwritten from a corrupt one. A reused file
//! therefore stores the checksum of every sector, as of the moment of reuse, between its header and its records.

use super::format::SEGMENT_HEADER_BYTES;

/// The smallest unit a device writes.
pub(crate) const SECTOR_BYTES: usize = 512;
static ZEROS: [u8; SECTOR_BYTES] = [0; SECTOR_BYTES];

/// The length and checksum of a segment's sector checksum table, as stored in its header. Empty for a new file.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct StaleSectors {
    pub sectors: u32,
    /// The CRC-32C of the table.
    pub crc: u32,
}

impl StaleSectors {
    /// Returns the offset at which the segment's records start.
    pub(crate) fn end(self) -> usize {
        (SEGMENT_HEADER_BYTES + self.sectors as usize * 4).next_multiple_of(SECTOR_BYTES)
    }

    /// True if the table in `segment` matches its checksum.
    pub(crate) fn is_intact(self, segment: &[u8]) -> bool {
        let sums = segment.get(SEGMENT_HEADER_BYTES..self.end());
        sums.is_some_and(|sums| crc32c::crc32c(&sums[..self.sectors as usize * 4]) == self.crc)
    }

    /// Zeroes, in memory, each whole sector at or after `from` that still has its stale contents. `from` is the end of
    /// the records.
    pub(crate) fn zero_stale(self, segment: &mut [u8], from: usize) {
        let first = from.div_ceil(SECTOR_BYTES);
        let (head, records) = segment.split_at_mut(self.end());
        let sums =
            head[SEGMENT_HEADER_BYTES..].as_chunks::<4>().0.iter().take(self.sectors as usize).skip(first);
        let sectors =
            records.as_chunks_mut::<SECTOR_BYTES>().0.iter_mut().skip(first - self.end() / SECTOR_BYTES);
        for (sum, sector) in sums.zip(sectors) {
            if crc32c::crc32c(sector).to_le_bytes() == *sum {
                sector.fill(0);
            }
        }
    }
}

/// The current checksum of each sector of a segment, maintained during writes so that the file can be reused.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct SectorSums {
    checksums: Vec<u32>,
    /// The checksum of the record bytes in the last, partly filled sector.
    partial: u32,
}

impl SectorSums {
    /// Returns the checksums of a zero-filled file, or `None` if `len` is not a multiple of the sector size.
    pub(crate) fn of_zeros(len: u64) -> Option<Self> {
        let sectors =
            usize::try_from(len).ok().filter(|len| len.is_multiple_of(SECTOR_BYTES))? / SECTOR_BYTES;
        Some(Self { checksums: vec![crc32c::crc32c(&ZEROS); sectors], partial: 0 })
    }

    /// Updates the checksums for a write at `offset`, the previous end of the records. `written` holds records up to
    /// `end` and then zeros. The rest of its last sector is assumed to be zero.
    pub(crate) fn record_write(&mut self, mut offset: usize, mut written: &[u8], end: usize) {
        let mut prefix_crc = std::mem::take(&mut self.partial);
        while !written.is_empty() {
            let sector_left = SECTOR_BYTES - offset % SECTOR_BYTES;
            let (in_sector, rest) = written.split_at(sector_left.min(written.len()));
            if !end.is_multiple_of(SECTOR_BYTES) && (offset + 1..=offset + in_sector.len()).contains(&end) {
                self.partial = crc32c::crc32c_append(prefix_crc, &in_sector[..end - offset]);
            }
            let sum = crc32c::crc32c_append(prefix_crc, in_sector);
            self.checksums[offset / SECTOR_BYTES] =
                crc32c::crc32c_append(sum, &ZEROS[..sector_left - in_sector.len()]);
            (offset, written, prefix_crc) = (offset + in_sector.len(), rest, 0);
        }
    }

    /// Returns the encoded table for the segment that reuses the file, and the fields for that segment's header.
    pub(crate) fn encode_for_reuse(&mut self) -> (Vec<u8>, StaleSectors) {
        self.partial = 0;
        let bytes: Vec<u8> = self.checksums.iter().flat_map(|sum| sum.to_le_bytes()).collect();
        let stale = StaleSectors { sectors: self.checksums.len() as u32, crc: crc32c::crc32c(&bytes) };
        (bytes, stale)
    }

    /// Returns the offset at which records will start once the file is reused.
    pub(crate) fn end(&self) -> usize {
        StaleSectors { sectors: self.checksums.len() as u32, crc: 0 }.end()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The checksums match the file after each write, for any length of the records and of the zeros that follow them.
    #[test]
    fn the_checksums_are_those_of_the_file() {
        let mut file = vec![0; 8 * SECTOR_BYTES];
        let mut sums = SectorSums::of_zeros(file.len() as u64).unwrap();
        let mut end = SEGMENT_HEADER_BYTES;
        for (step, len) in [8, 504, 512, 1, 511, 700, 324, 40, 40, 900].into_iter().enumerate() {
            let mut written = vec![step as u8 + 1; len];
            written.resize(len + [0, 8, 600][step % 3].min(file.len() - end - len), 0);
            file[end..end + written.len()].copy_from_slice(&written);
            sums.record_write(end, &written, end + len);
            end += len;
            for (number, sector) in file.chunks(SECTOR_BYTES).enumerate().skip(1) {
                assert_eq!(sums.checksums[number], crc32c::crc32c(sector), "sector {number}, step {step}");
            }
        }
        assert_eq!(SectorSums::of_zeros(1000), None);
    }
}
