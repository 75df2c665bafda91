//! A sliding anti-replay window. Each packet number is accepted once; packets older than the window are rejected.

const BITMAP_WORDS: usize = 64;
/// The window size: how far a packet number may lag behind the highest one received.
pub const WINDOW_SIZE: u32 = (BITMAP_WORDS as u32 - 1) * 64;

/// Tracks the packet numbers received under one key, to detect replays.
#[derive(Debug, Clone)]
pub struct ReplayWindow {
    /// The highest packet number received, plus one.
    next: u32,
    /// A ring bitmap of the packet numbers that have been received.
    seen: [u64; BITMAP_WORDS],
}

impl Default for ReplayWindow {
    fn default() -> Self {
        Self { next: 0, seen: [0; BITMAP_WORDS] }
    }
}

fn bit_position(number: u32) -> (usize, u64) {
    ((number / 64) as usize % BITMAP_WORDS, 1 << (number % 64))
}

impl ReplayWindow {
    /// How many packet numbers the sender has used so far, including the numbers of lost packets.
    pub fn next(&self) -> u32 {
        self.next
    }

    /// Whether the packet may be accepted, provided that it is authentic.
    pub fn is_fresh(&self, number: u32) -> bool {
        let (word, bit) = bit_position(number);
        number >= self.next || (self.next - number <= WINDOW_SIZE && self.seen[word] & bit == 0)
    }

    /// Records an authenticated packet; `false` if it must be rejected.
    pub fn take(&mut self, number: u32) -> bool {
        if !self.is_fresh(number) || number == u32::MAX {
            return false;
        }
        if number >= self.next {
            // Clear the skipped bitmap words, which still hold bits from the previous lap of the window.
            let first = self.next.div_ceil(64);
            let last = number / 64;
            let stale = if last < first { 0 } else { (last - first + 1).min(BITMAP_WORDS as u32) };
            for word in 0..stale {
                self.seen[(last - word) as usize % BITMAP_WORDS] = 0;
            }
            self.next = number + 1;
        }
        let (word, bit) = bit_position(number);
        self.seen[word] |= bit;
        true
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_packet_is_accepted_only_once() {
        let mut window = ReplayWindow::default();
        assert!(window.take(0) && !window.take(0));
        assert!(window.take(5) && window.take(3) && !window.take(5) && !window.take(3));
        assert!(window.take(WINDOW_SIZE + 5) && window.take(6), "as old as is known");
        assert!(!window.take(4), "older than what is known");
        assert!(window.take(u32::MAX - 1) && !window.take(u32::MAX - 1) && !window.take(u32::MAX));
    }

    proptest! {
        #[test]
        fn the_window_matches_a_reference_set(
            // The first number: the window wraps many times in a key's life.
            base in prop_oneof![Just(0), 0..1u32 << 23, Just(u32::MAX - 400_000)],
            steps in proptest::collection::vec(-300i64..700, 1..600),
            jump in 0u32..20_000,
        ) {
            let mut window = ReplayWindow::default();
            let mut taken = BTreeSet::new();
            let mut at = i64::from(base);
            for (round, step) in steps.into_iter().enumerate() {
                at = (at + step + if round % 97 == 96 { i64::from(jump) } else { 0 }).clamp(0, i64::from(u32::MAX));
                let number = at as u32;
                let newest = taken.last().copied();
                let known = newest.is_none_or(|newest: u32| newest.saturating_sub(number) < WINDOW_SIZE);
                let fresh = known && !taken.contains(&number);
                prop_assert_eq!(window.is_fresh(number), fresh);
                let wanted = fresh && number != u32::MAX;
                prop_assert_eq!(window.take(number), wanted);
                if wanted {
                    taken.insert(number);
                }
            }
        }
    }
}
