//! Masks secrets in a step's output, and keeps its last lines for the error.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;

/// Shorter lines of a secret, such as `}`, are not masked.
const MASKED_BYTES_MIN: usize = 4;
const LAST_LINES: usize = 20;
const TAIL_BYTES: usize = 32 << 10;

pub struct OutputFilter<'a> {
    /// The lines of the secrets by their first bytes, longest first.
    secrets: BTreeMap<&'a [u8], Vec<&'a [u8]>>,
    /// Output that may be the start of a secret.
    pending: Vec<u8>,
    tail: VecDeque<u8>,
}

impl<'a> OutputFilter<'a> {
    pub fn new(values: &'a [Bytes]) -> Self {
        let lines =
            values.iter().flat_map(|value| value.split(|byte| *byte == b'\n')).map(<[u8]>::trim_ascii);
        let mut secrets = BTreeMap::<_, Vec<&[u8]>>::new();
        for line in lines.filter(|line| line.len() >= MASKED_BYTES_MIN) {
            secrets.entry(&line[..MASKED_BYTES_MIN]).or_default().push(line);
        }
        secrets.values_mut().for_each(|lines| lines.sort_by_key(|line| std::cmp::Reverse(line.len())));
        Self { secrets, pending: Vec::new(), tail: VecDeque::new() }
    }

    /// Adds a chunk of output, and returns the masked text that is safe to send. Bytes that may start a secret are held
    /// back.
    pub fn push(&mut self, bytes: &[u8], is_last: bool) -> Vec<u8> {
        let masked = if self.secrets.is_empty() { bytes.to_vec() } else { self.mask(bytes, is_last) };
        self.tail.extend(&masked);
        self.tail.drain(..self.tail.len().saturating_sub(TAIL_BYTES));
        masked
    }

    pub fn last_lines(&mut self) -> Vec<String> {
        let text = String::from_utf8_lossy(self.tail.make_contiguous());
        text.lines().skip(text.lines().count().saturating_sub(LAST_LINES)).map(str::to_owned).collect()
    }

    fn mask(&mut self, bytes: &[u8], is_last: bool) -> Vec<u8> {
        self.pending.extend(bytes);
        let mut rest = &self.pending[..];
        let mut masked = Vec::new();
        while !rest.is_empty() {
            let candidates = rest
                .get(..MASKED_BYTES_MIN)
                .and_then(|start| self.secrets.get(start))
                .map_or(&[][..], Vec::as_slice);
            let is_incomplete = rest.len() < MASKED_BYTES_MIN && !rest.contains(&b'\n')
                || candidates.iter().any(|secret| secret.starts_with(rest));
            if is_incomplete && !is_last {
                break;
            }
            let secret = candidates.iter().find(|secret| rest.starts_with(secret));
            masked.extend(if secret.is_some() { b"***" } else { &rest[..1] });
            rest = &rest[secret.map_or(1, |secret| secret.len())..];
        }
        self.pending = rest.to_vec();
        masked
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_secret_is_masked_wherever_the_output_is_split() {
        let secrets = [Bytes::from("{\n  hunter2\n}\n"), Bytes::from("hunter2-long")];
        let output = b"a hunter2 {hunter2-long} hunt\nhunter2";
        for size in 1..=output.len() {
            let mut filter = OutputFilter::new(&secrets);
            let mut shown: Vec<u8> =
                output.chunks(size).flat_map(|chunk| filter.push(chunk, false)).collect();
            shown.extend(filter.push(b"", true));
            assert_eq!(shown, b"a *** {***} hunt\n***");
            assert_eq!(filter.last_lines(), ["a *** {***} hunt", "***"]);
        }
    }
}
