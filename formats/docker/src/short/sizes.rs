//! Sizes in bytes, as Docker prints them.

/// A size in powers of 1000, with three digits: `13.3kB`, `187MB`.
pub fn size(bytes: u64) -> String {
    format_scaled(bytes, 1000.0, &["B", "kB", "MB", "GB", "TB", "PB", "EB"], 3)
}

/// A size in powers of 1024, with four digits: `64MiB`.
pub fn format_memory(bytes: u64) -> String {
    format_scaled(bytes, 1024.0, &["B", "KiB", "MiB", "GiB", "TiB", "PiB", "EiB"], 4)
}

#[allow(clippy::cast_precision_loss, clippy::cast_possible_truncation, clippy::cast_sign_loss)]
fn format_scaled(bytes: u64, base: f64, units: &[&str], digits: usize) -> String {
    let mut value = bytes as f64;
    let mut unit = 0;
    while value >= base && unit + 1 < units.len() {
        value /= base;
        unit += 1;
    }
    let before = if value < 1.0 { 1 } else { value.log10() as usize + 1 };
    let text = format!("{:.*}", digits.saturating_sub(before), value);
    let text = if text.contains('.') { text.trim_end_matches('0').trim_end_matches('.') } else { &text };
    format!("{text}{}", units[unit])
}
