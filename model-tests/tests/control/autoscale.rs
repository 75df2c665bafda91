//! The syntax of autoscaling schedules. The algorithm's tests are in `src/autoscale/tests/`.

use rswarm_control::model::AutoscalePolicy;
use rswarm_control::reconcile::autoscale::check_policy;

#[test]
fn an_invalid_schedule_is_rejected_with_its_cause() {
    for (schedule, expected) in [
        ("08:00-18:00", "expected the form"),
        ("Mo-Fr 08:00-18:00 min=1", "expected days"),
        ("08:00-08:00 min=1", "two different times"),
        ("08:00-24:01 min=1", "two different times"),
        (" min=1", "two different times"),
        ("08:00-18:00 Berlin min=1", "Europe/Berlin"),
        ("08:00-18:00 UTC Mon min=1", "unexpected text"),
        ("08:00-18:00 min=2", "maximum of 1"),
        ("08:00-18:00\r min=1", "printable"),
    ] {
        let error = check_policy(&AutoscalePolicy { schedules: vec![schedule.into()], ..Default::default() })
            .unwrap_err();
        assert!(error.contains(expected) && !error.contains('\r'), "{error}");
    }
}
