//! Locates and scans the central directory of a ZIP archive by the rules of `java.util.zip.ZipFile`.
//!
//! General-purpose ZIP libraries differ from the JVM on duplicate names, trailing bytes and entry counts, and they hold
//! the whole directory in memory. This scan holds one entry at a time, so the number of entries needs no limit.

use std::io::{self, BufReader, Read, Seek, SeekFrom, Write};

use flate2::read::DeflateDecoder;

const LOCAL: &[u8] = b"PK\x03\x04";
const CENTRAL: &[u8] = b"PK\x01\x02";
const END: &[u8] = b"PK\x05\x06";
const ZIP64_END: &[u8] = b"PK\x06\x06";
const ZIP64_LOCATOR: &[u8] = b"PK\x06\x07";
const LOCAL_BYTES: usize = 30;
const CENTRAL_BYTES: usize = 46;
const END_BYTES: usize = 22;
const ZIP64_END_BYTES: usize = 56;
const ZIP64_LOCATOR_BYTES: usize = 20;
/// The longest comment, and the few bytes by which the JVM's block-wise search overshoots it.
const END_SEARCH_BYTES: u64 = 0xFFFF + 256;
/// A 32-bit field with this value is stored in a ZIP64 record.
const IN_ZIP64: u64 = 0xFFFF_FFFF;
/// The same for the 16-bit entry count.
const COUNT_IN_ZIP64: u64 = 0xFFFF;
/// The JVM keeps the directory in one array.
const MAX_DIRECTORY_BYTES: u64 = i32::MAX as u64;
const STORED: u64 = 0;
const DEFLATED: u64 = 8;

/// The position of an archive's central directory in its file.
#[derive(Debug, Clone, Copy)]
pub(super) struct Directory {
    /// The file offset to which entry offsets are relative. Not zero if a script was prepended.
    pub base: u64,
    pub start: u64,
    pub bytes: u64,
}

/// The position and encoding of an entry's content.
#[derive(Debug, Clone, Copy)]
pub(super) struct Entry {
    header_offset: u64,
    pub method: u64,
    pub compressed_bytes: u64,
    /// As declared; the content may be longer.
    pub bytes: u64,
}

impl Directory {
    /// Searches backwards for the end record. A comment, and data after it, may contain its signature too.
    pub(crate) fn locate(file: &mut (impl Read + Seek)) -> io::Result<Self> {
        let length = file.seek(SeekFrom::End(0))?;
        let tail_start = file.seek(SeekFrom::Start(length.saturating_sub(END_SEARCH_BYTES)))?;
        let mut tail = Vec::new();
        file.by_ref().take(END_SEARCH_BYTES).read_to_end(&mut tail)?;
        for (at, record) in tail.windows(END_BYTES).enumerate().rev().filter(|(_, it)| it.starts_with(END)) {
            let position = tail_start + at as u64;
            let directory = Self::before(position, number(&record[12..16]), number(&record[16..20]));
            let is_last = position + END_BYTES as u64 + number(&record[20..22]) == length;
            if is_last || directory.is_some_and(|directory| directory.has_signatures(file)) {
                let directory = Self::of_zip64(file, position, record).or(directory);
                return directory.ok_or_else(|| invalid("its central directory is outside the file"));
            }
        }
        Err(invalid("it has no ZIP end record"))
    }

    fn before(end: u64, bytes: u64, offset: u64) -> Option<Self> {
        let start = end.checked_sub(bytes)?;
        Some(Self { base: start.checked_sub(offset)?, start, bytes })
    }

    fn has_signatures(self, file: &mut (impl Read + Seek)) -> bool {
        record_at::<4>(file, self.start, CENTRAL).is_some()
            && record_at::<4>(file, self.base, LOCAL).is_some()
    }

    /// The directory that a ZIP64 end record describes, if there is one and it agrees with the ordinary record.
    fn of_zip64(file: &mut (impl Read + Seek), end_position: u64, end: &[u8]) -> Option<Self> {
        let locator_position = end_position.checked_sub(ZIP64_LOCATOR_BYTES as u64)?;
        let locator = record_at::<ZIP64_LOCATOR_BYTES>(file, locator_position, ZIP64_LOCATOR)?;
        // A prepended script invalidates the locator's offset; the record then still precedes the locator.
        let positions = [number(&locator[8..16]), locator_position.saturating_sub(ZIP64_END_BYTES as u64)];
        let (position, record) = positions
            .into_iter()
            .find_map(|at| Some((at, record_at::<ZIP64_END_BYTES>(file, at, ZIP64_END)?)))?;
        let [count, bytes, offset] = [32, 40, 48].map(|at| number(&record[at..at + 8]));
        let agrees = [count, COUNT_IN_ZIP64].contains(&number(&end[10..12]))
            && [bytes, IN_ZIP64].contains(&number(&end[12..16]))
            && [offset, IN_ZIP64].contains(&number(&end[16..20]));
        Self::before(position, bytes, offset).filter(|_| agrees)
    }

    /// Calls `visit` with the name of each entry. Ignores the declared count, which old tools let overflow.
    pub(crate) fn scan(
        self,
        file: &mut (impl Read + Seek),
        mut visit: impl FnMut(&[u8], Entry),
    ) -> io::Result<()> {
        if self.bytes > MAX_DIRECTORY_BYTES {
            return Err(invalid("its central directory exceeds 2 GiB"));
        }
        file.seek(SeekFrom::Start(self.start))?;
        let mut reader = BufReader::with_capacity(64 << 10, file.take(self.bytes));
        let (mut header, mut variable, mut remaining) = ([0; CENTRAL_BYTES], Vec::new(), self.bytes);
        while remaining >= CENTRAL_BYTES as u64 {
            reader.read_exact(&mut header)?;
            if !header.starts_with(CENTRAL) {
                return Err(invalid("its central directory is corrupt"));
            }
            let [name, extra, comment] = [28, 30, 32].map(|at| number(&header[at..at + 2]) as usize);
            variable.resize(name + extra + comment, 0);
            reader.read_exact(&mut variable)?;
            remaining -= (CENTRAL_BYTES + variable.len()) as u64;
            visit(&variable[..name], self.entry(&header, &variable[name..name + extra]));
        }
        Ok(())
    }

    fn entry(self, header: &[u8], extra: &[u8]) -> Entry {
        let mut wide = zip64_field(extra).as_chunks::<8>().0.iter().map(|field| number(field));
        let [bytes, compressed_bytes, offset] = [24, 20, 42].map(|at| match number(&header[at..at + 4]) {
            IN_ZIP64 => wide.next().unwrap_or(IN_ZIP64),
            value => value,
        });
        let (header_offset, method) = (self.base.saturating_add(offset), number(&header[10..12]));
        Entry { header_offset, method, compressed_bytes, bytes }
    }
}

impl Entry {
    /// Opens the content as it is stored. Like the JVM, this trusts the directory over the local header.
    pub(crate) fn open_compressed<R: Read + Seek>(self, file: &mut R) -> io::Result<io::Take<&mut R>> {
        let header = record_at::<LOCAL_BYTES>(file, self.header_offset, LOCAL)
            .ok_or_else(|| invalid("its local header is corrupt"))?;
        file.seek(SeekFrom::Current((number(&header[26..28]) + number(&header[28..30])) as i64))?;
        Ok(file.take(self.compressed_bytes))
    }

    /// Opens the content. Like the JVM, this verifies no checksum.
    pub(crate) fn open<'a>(self, file: &'a mut (impl Read + Seek)) -> io::Result<Box<dyn Read + 'a>> {
        let content = self.open_compressed(file)?;
        match self.method {
            STORED => Ok(Box::new(content)),
            DEFLATED => Ok(Box::new(DeflateDecoder::new(content))),
            other => Err(invalid(&format!("it uses compression method {other}, which the JVM cannot read"))),
        }
    }
}

/// Writes the records that end an archive whose directory of `count` entries was just written.
pub(super) fn write_end(to: &mut impl Write, count: u64, offset: u64, bytes: u64) -> io::Result<()> {
    let mut put = |signature: &[u8], fields: &[(u64, usize)]| {
        to.write_all(signature)?;
        fields.iter().try_for_each(|(value, width)| to.write_all(&value.to_le_bytes()[..*width]))
    };
    if count >= COUNT_IN_ZIP64 || offset.max(bytes) >= IN_ZIP64 {
        // Size of the rest, versions (4.5), disk numbers, then the directory.
        put(
            ZIP64_END,
            &[(44, 8), (45, 2), (45, 2), (0, 8), (count, 8), (count, 8), (bytes, 8), (offset, 8)],
        )?;
        put(ZIP64_LOCATOR, &[(0, 4), (offset + bytes, 8), (1, 4)])?;
    }
    let count = count.min(COUNT_IN_ZIP64);
    put(END, &[(0, 4), (count, 2), (count, 2), (bytes.min(IN_ZIP64), 4), (offset.min(IN_ZIP64), 4), (0, 2)])
}

/// The content of the ZIP64 field among an entry's extra fields; empty if there is none.
fn zip64_field(mut extra: &[u8]) -> &[u8] {
    while let Some((header, rest)) = extra.split_at_checked(4) {
        let Some((content, rest)) = rest.split_at_checked(number(&header[2..]) as usize) else { break };
        if number(&header[..2]) == 1 {
            return content;
        }
        extra = rest;
    }
    &[]
}

fn record_at<const N: usize>(file: &mut (impl Read + Seek), at: u64, signature: &[u8]) -> Option<[u8; N]> {
    let mut record = [0; N];
    file.seek(SeekFrom::Start(at)).and_then(|_| file.read_exact(&mut record)).ok()?;
    record.starts_with(signature).then_some(record)
}

/// Decodes a little-endian number of up to eight bytes.
fn number(bytes: &[u8]) -> u64 {
    let mut wide = [0; 8];
    wide[..bytes.len()].copy_from_slice(bytes);
    u64::from_le_bytes(wide)
}

fn invalid(reason: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, reason)
}
