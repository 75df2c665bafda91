use super::*;

/// The buckets up to 10 ms and up to 1 s.
const FAST: usize = 3;
const SLOW: usize = 9;

fn outcomes(fast: u64, slow: u64, server_errors: u64) -> Outcomes {
    let mut outcomes = Outcomes { server_errors, ..Outcomes::default() };
    outcomes.responses[FAST] = fast;
    outcomes.responses[SLOW] = slow;
    outcomes
}

fn with_aborts(mut outcomes: Outcomes, bucket: usize, count: u64) -> Outcomes {
    outcomes.aborts[bucket] = count;
    outcomes
}

fn evidence(stable: Outcomes, canary: Outcomes) -> Evidence {
    Evidence { total: Comparison { stable, canary }, ..Evidence::default() }
}

#[test]
fn errors_resets_and_slow_or_hanging_requests_fail_a_canary() {
    for (canary, reason) in [
        (outcomes(50, 0, 50), "50 of 50 canary requests (100.0%) failed, compared with 0 of 450"),
        (Outcomes { failed_attempts: 10, ..Outcomes::default() }, "failed"),
        (outcomes(40, 10, 0), "took longer than 100 ms"),
        (with_aborts(Outcomes::default(), SLOW, 10), "took longer than 100 ms"),
    ] {
        let verdict = evidence(outcomes(450, 0, 0), canary).verdict();
        assert!(matches!(&verdict, Verdict::Failed(text) if text.contains(reason)), "{verdict:?}");
    }
    assert!(matches!(evidence(Outcomes::default(), outcomes(200, 0, 200)).verdict(), Verdict::Failed(_)));
}

#[test]
fn problems_that_both_revisions_share_do_not_fail_a_canary() {
    for (stable, canary) in [
        (outcomes(9_000, 0, 2_700), outcomes(1_000, 0, 330)),
        (outcomes(0, 9_000, 0), outcomes(0, 1_000, 0)),
        (with_aborts(outcomes(7_200, 0, 0), SLOW, 1_800), with_aborts(outcomes(800, 0, 0), SLOW, 200)),
        (outcomes(9_000, 0, 0), with_aborts(outcomes(800, 0, 0), FAST, 200)),
    ] {
        assert_eq!(evidence(stable, canary).verdict(), Verdict::Passed);
    }
}

#[test]
fn rejections_count_only_against_those_of_the_stable_revision() {
    let site = |rejections| Outcomes { rejections, ..outcomes(1_000, 0, 0) };
    for (stable, canary, fails) in [
        (0, 100, true),
        (333, 600, true),
        (700, 1_000, true),
        (0, 30, false),
        (333, 400, false),
        (1_000, 1_000, false),
    ] {
        let verdict = evidence(site(stable), site(canary)).verdict();
        assert!(
            if fails { matches!(verdict, Verdict::Failed(_)) } else { verdict == Verdict::Passed },
            "{stable} and {canary}: {verdict:?}"
        );
    }
    assert_eq!(evidence(Outcomes::default(), site(1_000)).verdict(), Verdict::Passed);
}

#[test]
fn redirects_count_only_against_those_of_the_stable_revision() {
    let site = |redirects| Outcomes { redirects, rejections: 300, ..outcomes(1_000, 0, 0) };
    let verdict = evidence(site(0), site(100)).verdict();
    assert!(matches!(&verdict, Verdict::Failed(text) if text.contains("were redirected")), "{verdict:?}");
    assert_eq!(evidence(site(600), site(650)).verdict(), Verdict::Passed);
}

#[test]
fn a_stream_stalls_if_it_stays_silent_for_twice_as_long_as_stable_streams_ever_are() {
    let streams = |longest: usize, last: usize| {
        let mut outcomes = outcomes(200, 0, 0);
        outcomes.longest_silences[longest] = 200;
        outcomes.final_silences[last] = 200;
        outcomes
    };
    let verdict = evidence(streams(5, 0), streams(7, 7)).verdict();
    assert!(matches!(&verdict, Verdict::Failed(text) if text.contains("over 38400 ms")), "{verdict:?}");

    for (case, stable, canary) in [
        ("another phase of the heartbeat", streams(5, 0), streams(5, 5)),
        ("a pause that is over", streams(0, 0), streams(3, 0)),
        ("streams that are always idle", streams(13, 13), streams(13, 13)),
    ] {
        assert_eq!(evidence(stable, canary).verdict(), Verdict::Passed, "{case}");
    }
}

#[test]
fn a_waiting_request_is_not_called_aborted() {
    let canary = Outcomes { waiting: 2, ..with_aborts(Outcomes::default(), SLOW, 3) };
    assert!(evidence(Outcomes::default(), canary).describe()[1].ends_with("1 aborted, 2 waiting"));
}

#[test]
fn weak_or_incomplete_evidence_is_inconclusive() {
    for evidence in [
        Evidence::default(),
        evidence(outcomes(180, 0, 0), outcomes(20, 0, 0)),
        evidence(outcomes(900, 0, 0), outcomes(100, 0, 2)),
        Evidence { missing: vec![NodeId(1)], ..evidence(outcomes(900, 0, 0), outcomes(100, 0, 0)) },
    ] {
        assert!(matches!(evidence.verdict(), Verdict::Inconclusive(_)), "{evidence:?}");
    }
}

#[test]
fn an_incident_of_the_stable_revision_does_not_promote_a_broken_canary() {
    let mut evidence = evidence(outcomes(134, 0, 81), outcomes(126, 0, 126));
    assert!(matches!(evidence.verdict(), Verdict::Inconclusive(_)));
    evidence.recent = Comparison { stable: outcomes(53, 0, 0), canary: outcomes(47, 0, 47) };
    assert!(matches!(evidence.verdict(), Verdict::Failed(_)));
}

#[test]
fn a_long_good_history_does_not_hide_a_recent_failure() {
    let recent = Comparison { stable: outcomes(5_400, 0, 0), canary: outcomes(600, 0, 50) };
    let evidence = Evidence { recent, ..evidence(outcomes(900_000, 0, 0), outcomes(100_000, 0, 50)) };
    assert!(matches!(evidence.verdict(), Verdict::Failed(reason) if reason.ends_with("in the last minute")));
}

#[test]
fn the_binomial_tail_matches_exact_values() {
    for (successes, trials, probability, exact) in [(4, 4, 0.1, 1e-4), (8, 10, 0.5, 56.0 / 1024.0)] {
        assert!((binomial_tail(successes, trials, probability) / exact - 1.0).abs() < 0.001);
    }
}

/// Five minutes at 100 requests/s and 10%, a third of them rejected, judged after each report.
#[test]
fn under_one_percent_of_identical_canaries_fail() {
    let mut seed = 1_u64;
    let mut happens = |per_mille: u64| {
        seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (seed >> 33) % 1_000 < per_mille
    };
    let mut failures = 0;
    for error_rate in [2, 5, 10, 20, 50].into_iter().cycle().take(1_000) {
        let mut reports = Vec::new();
        let mut evidence = Evidence::default();
        let has_failed = (0..60).any(|_| {
            let mut report = Comparison::default();
            for _ in 0..500 {
                let side = if happens(100) { &mut report.canary } else { &mut report.stable };
                let latency = if happens(30) { SLOW } else { FAST };
                side.responses[latency] += 1;
                side.durations[if happens(15) { SLOW } else { latency }] += 1;
                side.rejections += u64::from(happens(333));
                side.server_errors += u64::from(happens(error_rate));
            }
            reports.push(report);
            add(&mut evidence.total, &report);
            evidence.recent = Comparison::default();
            reports.iter().rev().take(12).for_each(|report| add(&mut evidence.recent, report));
            matches!(evidence.verdict(), Verdict::Failed(_))
        });
        failures += u32::from(has_failed);
    }
    println!("{failures} of 1,000 canaries failed");
    assert!(failures < 10);
}
