use super::*;

/// Parses an RFC 3339 timestamp.
fn at(text: &str) -> Wall {
    Wall(text.parse::<jiff::Timestamp>().unwrap().as_microsecond())
}

/// Returns the next `count` activation times after `after`, formatted in `zone`.
fn next_times(schedule: &str, zone: &str, after: &str, count: usize) -> Vec<String> {
    let (schedule, zone) = (Schedule::parse(schedule).unwrap(), Zone::find(zone).unwrap());
    let next = |after: &Wall| schedule.next(&zone, *after);
    std::iter::successors(next(&at(after)), next).take(count).map(|at| zone.format_time(at)).collect()
}

#[test]
fn schedules_match_upstream() {
    for (schedule, after, next) in [
        ("*/15 * * * *", "2012-07-09T14:45:00Z", "2012-07-09T15:00:00Z"),
        ("0/15 * * * *", "2012-07-09T14:59:59Z", "2012-07-09T15:00:00Z"),
        ("20-35/15 * * * ?", "2012-07-09T15:45:00Z", "2012-07-09T16:20:00Z"),
        ("20-35/15 1/2 */2 * *", "2012-07-09T23:35:51Z", "2012-07-11T01:20:00Z"),
        ("20-35/15 10-12 * * *", "2012-07-09T23:35:51Z", "2012-07-10T10:20:00Z"),
        ("5 1-3,23 * * *", "2012-07-09T03:05:00Z", "2012-07-09T23:05:00Z"),
        ("0 0 9 Apr-Oct ?", "2012-07-09T23:35:00Z", "2012-08-09T00:00:00Z"),
        // A `*` with a step is not a wildcard, so either day field may match.
        ("0 0 */5 apr,AUG,oct Mon", "2012-07-09T23:35:00Z", "2012-08-01T00:00:00Z"),
        ("0 0 13 * 5", "2012-07-09T23:35:00Z", "2012-07-13T00:00:00Z"),
        ("0 0 13 * 5", "2012-07-13T00:00:00Z", "2012-07-20T00:00:00Z"),
        // With a wildcard, both day fields must match.
        ("0 0 * Feb Mon", "2012-07-09T23:35:00Z", "2013-02-04T00:00:00Z"),
        ("0 0 */1 Feb Mon", "2012-07-09T23:35:00Z", "2013-02-04T00:00:00Z"),
        ("0 0 * Feb Mon/2", "2012-07-09T23:35:00Z", "2013-02-01T00:00:00Z"),
        ("* * * * *", "2012-12-31T23:59:45Z", "2013-01-01T00:00:00Z"),
        ("0 0 29 Feb ?", "2012-07-09T23:35:00Z", "2016-02-29T00:00:00Z"),
        ("*/100 * * * *", "2012-07-09T23:35:00Z", "2012-07-10T00:00:00Z"),
        ("@hourly", "2012-07-09T23:35:00Z", "2012-07-10T00:00:00Z"),
        ("@weekly", "2012-07-09T23:35:00Z", "2012-07-15T00:00:00Z"),
        ("@annually", "2012-07-09T23:35:00Z", "2013-01-01T00:00:00Z"),
        ("@every 1h30m", "2012-07-09T23:35:00.5Z", "2012-07-10T01:05:00Z"),
        ("@every 1.9s", "2012-07-09T23:35:00Z", "2012-07-09T23:35:01Z"),
        ("@every -5m", "2012-07-09T23:35:00Z", "2012-07-09T23:35:01Z"),
    ] {
        assert_eq!(next_times(schedule, "UTC", after, 1), [next], "{schedule}");
    }
    for never in ["0 0 30 Feb ?", "0 0 31 4 *", ", * * * *", "* , * * *", "* * * , *"] {
        assert_eq!(next_times(never, "UTC", "2012-07-09T23:35:00Z", 1), [""; 0], "{never}");
    }
}

#[test]
fn daylight_saving_skips_and_repeats_runs() {
    let new_york = |schedule, after| next_times(schedule, "America/New_York", after, 3);
    let times = |hours: [&str; 3]| hours.map(str::to_owned);
    assert_eq!(
        new_york("0 * * * *", "2012-03-11T00:00:00-05:00"),
        times(["2012-03-11T01:00:00-05:00", "2012-03-11T03:00:00-04:00", "2012-03-11T04:00:00-04:00"])
    );
    assert_eq!(
        new_york("0 2 * * *", "2012-03-10T00:00:00-05:00"),
        times(["2012-03-10T02:00:00-05:00", "2012-03-12T02:00:00-04:00", "2012-03-13T02:00:00-04:00"])
    );
    assert_eq!(new_york("30 2 11 Mar ?", "2012-03-11T00:00:00-05:00")[0], "2013-03-11T02:30:00-04:00");
    assert_eq!(
        new_york("0 1 * * ?", "2012-11-04T00:00:00-04:00"),
        times(["2012-11-04T01:00:00-04:00", "2012-11-04T01:00:00-05:00", "2012-11-05T01:00:00-05:00"])
    );
    assert_eq!(new_york("30 2 4 Nov ?", "2012-11-04T00:00:00-04:00")[0], "2012-11-04T02:30:00-05:00");
    // If midnight is skipped, the day starts at 01:00.
    assert_eq!(next_times("0 9 10 * ?", "America/Sao_Paulo", "2018-10-17T09:00:00Z", 1), ["2018-11-10T09:00:00-02:00"]);
    assert_eq!(next_times("0 12 * * 5", "Africa/Cairo", "2024-04-25T12:00:00Z", 1), ["2024-04-26T12:00:00+03:00"]);
    // If a whole day is skipped, the search continues with the next day.
    assert_eq!(next_times("0 9 * * 6", "Pacific/Apia", "2011-12-29T20:00:00Z", 1), ["2011-12-31T09:00:00+14:00"]);
    assert_eq!(
        next_times("14 14 * * *", "Asia/Kolkata", "2016-01-03T13:09:03+05:30", 1),
        ["2016-01-03T14:14:00+05:30"]
    );
    assert_eq!(next_times("0 0 * * *", "Europe/London", "2016-01-03T13:00:00Z", 1), ["2016-01-04T00:00:00Z"]);
}

#[test]
fn latest_is_found_quickly_across_years() {
    let utc = Zone::UTC;
    for (schedule, known, now, latest) in [
        ("* * * * *", "1970-01-01T00:01:00Z", "2026-07-09T10:20:30Z", "2026-07-09T10:20:00Z"),
        ("0 3 * * *", "1970-01-01T03:00:00Z", "2026-07-09T02:20:30Z", "2026-07-08T03:00:00Z"),
        // Activations that come in a burst.
        ("* 0 1 1 *", "1970-01-01T00:59:00Z", "2026-07-09T02:20:30Z", "2026-01-01T00:59:00Z"),
        ("* 0 1 1 *", "2026-01-01T00:59:00Z", "2026-07-09T02:20:30Z", "2026-01-01T00:59:00Z"),
        ("@every 7m", "2026-07-09T10:00:05Z", "2026-07-09T10:20:30Z", "2026-07-09T10:14:05Z"),
        ("@every 7m", "2026-07-09T10:00:05Z", "2026-07-09T10:00:05Z", "2026-07-09T10:00:05Z"),
    ] {
        assert_eq!(Schedule::parse(schedule).unwrap().latest(&utc, at(known), at(now)), at(latest), "{schedule}");
    }
}

#[test]
fn parse_errors_match_upstream() {
    for (text, why) in [
        ("", "empty spec string"),
        (" ", "expected exactly 5 fields, found 0: []"),
        ("* * * *", "expected exactly 5 fields, found 4: [* * * *]"),
        (" @daily", "expected exactly 5 fields, found 1: [@daily]"),
        ("60 * * * *", "end of range (60) above maximum (59): 60"),
        ("0 0 * * 7", "end of range (7) above maximum (6): 7"),
        ("0 0 0 * *", "beginning of range (0) below minimum (1): 0"),
        ("5-1 * * * *", "beginning of range (5) beyond end of range (1): 5-1"),
        ("*/0 * * * *", "step of range should be a positive number: */0"),
        ("*/-12 * * * *", "negative number (-12) not allowed: -12"),
        ("*//2 * * * *", "too many slashes: *//2"),
        ("1-2-3 * * * *", "too many hyphens: 1-2-3"),
        ("x * * * *", "failed to parse int from x: strconv.Atoi: parsing \"x\": invalid syntax"),
        ("-5 * * * *", "failed to parse int from : strconv.Atoi: parsing \"\": invalid syntax"),
        (
            "99999999999999999999 * * * *",
            "failed to parse int from 99999999999999999999: strconv.Atoi: parsing \"99999999999999999999\": value out of range",
        ),
        ("0 0 L * *", "failed to parse int from L: strconv.Atoi: parsing \"L\": invalid syntax"),
        ("@often", "unrecognized descriptor: @often"),
        ("@daily ", "unrecognized descriptor: @daily "),
        ("@every", "unrecognized descriptor: @every"),
        ("@every Xm", "failed to parse duration @every Xm: time: invalid duration \"Xm\""),
        ("@every 5", "failed to parse duration @every 5: time: missing unit in duration \"5\""),
        ("@every 5d", "failed to parse duration @every 5d: time: unknown unit \"d\" in duration \"5d\""),
    ] {
        assert_eq!(Schedule::parse(text).unwrap_err(), why, "{text}");
    }
}

#[test]
fn zones_require_exact_iana_names() {
    for name in ["UTC", "Etc/UTC", "Europe/Berlin", "US/Pacific", "GMT", "Etc/GMT+5"] {
        assert!(Zone::find(name).is_some(), "{name}");
    }
    for name in ["", "utc", "europe/berlin", "Europe/Nowhere", "Local", "CEST", "+02:00"] {
        assert!(Zone::find(name).is_none(), "{name}");
    }
}
