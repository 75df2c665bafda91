//! Ignore rules, wildcards, modes and Git URLs.

use rswarm_dockerfile::{Chmod, GitUrl, IgnoreRules, glob};

#[test]
fn the_last_matching_pattern_decides() {
    for (file, ignored, sent) in [
        ("\u{feff} /foo/ \r\n#a\n #b", "foo foo/x #b", "a/foo food #a"),
        ("**/foo", "foo a/foo a/b/foo/c", "afoo"),
        ("*.md\n!README.md", "a.md", "README.md d/a.md"),
        ("*\n! ./src", "lib/src", "src/a/b ."),
        ("*\n!**/*.py", "d/a.txt", "d/a.py"),
        ("a\n!a/b\na/b/c", "a/x a/b/c/e", "a/b/d"),
        ("!keep\nkeep", "keep", "other"),
        ("docs/**/*.txt\n**.log\nfoo/**", "docs/a.txt d/a.log foo/x", "foo"),
    ] {
        let rules = IgnoreRules::parse(file.as_bytes()).unwrap();
        for rules in [IgnoreRules::new(&rules.patterns()).unwrap(), rules] {
            assert!(ignored.split(' ').all(|path| rules.is_ignored(path)), "{file}");
            assert!(!sent.split(' ').any(|path| rules.is_ignored(path)), "{file}");
        }
    }
}

#[test]
fn invalid_patterns_are_reported_with_their_line() {
    for file in ["a\n!", "# [\n[a", "\na\\"] {
        assert_eq!(IgnoreRules::parse(file.as_bytes()).unwrap_err().lines.first, 2);
    }
}

#[test]
fn ignored_directories_are_searched_only_for_possible_exceptions() {
    for (file, expected) in
        [("a", false), ("a\n!b/c", false), ("a\n!*/c", true), ("a\n!**/c", true), ("!a/c\na", false)]
    {
        assert_eq!(IgnoreRules::parse(file.as_bytes()).unwrap().may_include_below("a"), expected, "{file}");
    }
}

#[test]
fn wildcards_match_one_component_without_backtracking() {
    for (pattern, matching, other) in
        [("*", ".a", "a/b"), ("a?", "aé", "a"), ("[^a-c]*x", "dxx", "bx"), (r"\*[[]", "*[", "a[")]
    {
        assert!(glob::matches(pattern, matching) && !glob::matches(pattern, other), "{pattern}");
    }
    assert!(!glob::matches(&("*a".repeat(100) + "b"), &"a".repeat(255)));
    assert!(glob::has_wildcards("a[b]") && !glob::has_wildcards(r"a\*"));
}

#[test]
fn modes_are_octal_or_symbolic() {
    for (text, before, is_directory, after) in [
        ("0640", 0o4755, false, 0o640),
        ("+x", 0o644, false, 0o755),
        ("u=rwX,go=rX", 0o600, false, 0o644),
        ("u=rwX,go=rX", 0o700, false, 0o755),
        ("a+X,+t", 0o600, true, 0o1711),
        ("g=u-w+s,o=", 0o704, false, 0o2750),
    ] {
        assert_eq!(text.parse::<Chmod>().unwrap().apply(before, is_directory), after, "{text}");
    }
    for text in ["", "17777", "u", "z+x", "u+z", "u+x,"] {
        assert!(text.parse::<Chmod>().is_err(), "{text}");
    }
}

#[test]
fn git_urls_are_told_apart_from_downloads_and_paths() {
    for (text, expected) in [
        ("https://a.test/b.git#v1:../c", ["https://a.test/b.git", "v1", "c"]),
        ("git@a.test:b", ["git@a.test:b", "", ""]),
        ("ssh://a.test/b?tag=v1&subdir=c", ["ssh://a.test/b", "refs/tags/v1", "c"]),
    ] {
        let url = GitUrl::parse(text).unwrap();
        assert_eq!([url.remote, url.reference, url.directory], expected);
    }
    for text in ["https://a.test/b.tar", "./a.git", "file:///a.git", "-o@a:b"] {
        assert_eq!(GitUrl::parse(text), None);
    }
}
