//! No input makes the short-form parsers panic.

use proptest::prelude::*;
use rswarm_formats::short;

/// Arbitrary strings, and nearly valid ones: fragments of real values in random order.
fn text() -> impl Strategy<Value = String> {
    let chunks = [
        "80",
        ":",
        "/",
        "=",
        ",",
        "tcp",
        "target=",
        "type=",
        "volume",
        "bind",
        "tmpfs-mode=",
        "source=",
        "/dev/sda",
        "-1",
        "nofile",
        "1.5",
        ".",
        "m",
        "GiB",
        "h",
        "µs",
        "99999999999999999999",
        "\"",
        "\\",
        "'",
        "[",
        "::1",
        "]",
        "2026-11-20",
        "T",
        "23:07:07",
        "Z",
        "é",
        " ",
        "size=",
        "1e9",
        "NaN",
        "+",
        "on-change=",
        "signal=",
        "mode=",
    ];
    let chunks = prop::collection::vec(prop::sample::select(chunks.to_vec()), 0..12);
    prop_oneof!["\\PC*", chunks.prop_map(|chunks| chunks.concat())]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 20_000, ..ProptestConfig::default() })]

    #[test]
    fn any_text_is_read_or_rejected(text in text()) {
        let text = text.as_str();
        let refusals = [
            short::port(text).err(),
            short::port_range(text).err(),
            short::mount(text).err(),
            short::parse_volume(text).err(),
            short::parse_tmpfs(text).err(),
            short::parse_label(text).err(),
            short::parse_extra_host(text).err(),
            short::parse_ulimit(text).err(),
            short::parse_device(text).err(),
            short::parse_userns(text).err(),
            short::parse_device_rate(text).err(),
            short::parse_huge_pages(text).err(),
            short::parse_swap(text).err(),
            short::parse_storage_size(text).err(),
            short::parse_file_reference(text).err(),
            short::on_change(text).err(),
            short::parse_permille(text).err(),
            short::split(text).err(),
            short::split_fields(text).err(),
            short::parse_duration(text).err(),
            short::parse_bytes(text).err(),
            short::parse_cpus(text).err(),
            short::parse_time_ms(text, 0).err(),
        ];
        prop_assert!(refusals.iter().flatten().all(|why| !why.is_empty()));
    }
}
