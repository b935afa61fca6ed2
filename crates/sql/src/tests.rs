//! Queries against a fixed sample: their results, types, errors and limits.

use std::time::{Duration, Instant};

use rusqlite::types::ValueRef;
use trefoil_replica::feed::change_slots::SlotState;

use crate::backend::{LogicalSlot, Replica, ReplicaState, Status};
use crate::error::{Result, code};
use crate::translate::translate;
use crate::types::Type;
use crate::views::Sample;
use crate::{engine, lexer, parameters};

fn sample() -> Sample {
    let replica = |id, name: &str, applied, lag_ms| Replica {
        id,
        name: name.into(),
        state: Some(ReplicaState::Streaming),
        sent: Some(0x1_0000_0010),
        applied: Some(applied),
        replay_lag_ms: lag_ms,
        ..Replica::default()
    };
    let replicas = vec![
        replica(1, "it's", 0x1_0000_0010, Some(0)),
        replica(2, "Slow", 0xffff_fff0, Some(61_250)),
        replica(3, "new", 0x1_0000_0010, None),
        Replica { state: None, ..replica(4, "away", 0, None) },
    ];
    let slot = |name: &str, state, safe_bytes| LogicalSlot {
        name: name.into(),
        confirmed: 0x1f,
        state,
        safe_bytes,
    };
    let logical_slots = vec![
        slot("a", SlotState::Ok, 900),
        slot("b", SlotState::AtRisk, 0),
        slot("c", SlotState::AtRisk, -1),
        slot("d", SlotState::Lost, 500),
    ];
    let status = Status {
        now_ms: 1_700_000_000_500,
        written: 0x1_0000_0011,
        replicas,
        logical_slots,
        ..Status::default()
    };
    Sample { settings: parameters::all(&status, "ann".into(), Duration::ZERO), status }
}

/// The result as `psql -At` prints it, with `;` between rows.
fn query(sql: &str) -> Result<String> {
    let (plan, mut rows) = (translate(&lexer::tokenize(sql)?, Vec::new())?, Vec::new());
    engine::run(&plan, &[], &sample(), Instant::now() + Duration::from_secs(60), |values| {
        let cells = values.iter().zip(&plan.columns).map(|(&value, (_, ty))| match value {
            ValueRef::Null => Ok(String::new()),
            value => ty.format(value),
        });
        rows.push(cells.collect::<Result<Vec<_>>>()?.join("|"));
        Ok(())
    })?;
    Ok(rows.join(";"))
}

#[test]
fn expressions_follow_postgresql() {
    let cases = [
        ("1 + 2 * 3, -2 - -3, 7 / 2, 7 / 2::float, 2.6::int, 1e3", "7|1|3|3.5|3|1000"),
        ("NOT 1 = 2 AND 2 BETWEEN 1 AND 3, NULL IS NULL, 1 IS DISTINCT FROM NULL", "t|t|t"),
        ("'a' || 1 + 1 || true, 'Ab' LIKE 'a%', 'Ab' ILIKE 'a%', 'a' LIKE '\\_'", "a2true|f|t|f"),
        ("pg_catalog.pg_current_wal_lsn() /* a /* b */ */ + 1 -- c", "1/12"),
        ("pg_wal_lsn_diff(pg_current_wal_lsn(), '1/0'), pg_last_wal_replay_lsn()", "17|"),
        (
            "now(), now() - interval '1 day 00:00:00.5'",
            "2023-11-14 22:13:20.5+00|2023-11-13 22:13:20+00",
        ),
        ("now() - '2023-11-14 22:13:21+00', extract(epoch FROM now())", "-00:00:00.5|1700000000.5"),
        (
            "greatest(NULL, 2, 1.5), least('b', 'a'), coalesce(NULL, 1), ceil(-0.5), floor(1.5)",
            "2|a|1|0|1",
        ),
        ("CASE WHEN pg_is_in_recovery() THEN 1 ELSE 0.5 END, CASE 2 WHEN 1 THEN 'a' END", "0.5|"),
        ("current_setting('server_version_num')::int / 100, current_user", "1500|ann"),
    ];
    for (items, expected) in cases {
        assert_eq!(query(&format!("SELECT {items}")).as_deref(), Ok(expected), "{items}");
    }
}

#[test]
fn slots_of_the_changes_feed_are_logical_slots() {
    let sql = "SELECT slot_name, wal_status, restart_lsn, confirmed_flush_lsn, safe_wal_size \
               FROM pg_replication_slots WHERE slot_type = 'logical' AND database = current_database()";
    let rows =
        "a|reserved|0/1F|0/1F|900;b|extended|0/1F|0/1F|0;c|unreserved|0/1F|0/1F|-1;d|lost||0/1F|";
    assert_eq!(query(sql).as_deref(), Ok(rows));
    let inactive = query("SELECT slot_name FROM pg_replication_slots WHERE NOT active");
    assert_eq!(inactive.as_deref(), Ok("away"));
}

#[test]
fn views_can_be_filtered_joined_grouped_and_sorted() {
    let cases = [
        (
            "SELECT replay_lsn, sent_lsn - replay_lsn, replay_lag FROM V WHERE replay_lag > '1 min'",
            "0/FFFFFFF0|32|00:01:01.25",
        ),
        ("SELECT pid FROM V WHERE replay_lsn < '1/0' OR application_name IN ('it''s')", "1;2"),
        ("SELECT pid FROM V ORDER BY replay_lag DESC LIMIT 2", "3;2"),
        ("SELECT replay_lag::text AS replay_lag FROM V WHERE replay_lag >= '1s'", "00:01:01.25"),
        ("SELECT max(replay_lag), count(*) FILTER (WHERE pid > 1) FROM V", "00:01:01.25|2"),
        ("SELECT pid > 1 AS late, count(*) n FROM V GROUP BY late ORDER BY n DESC", "t|2;f|1"),
        (
            "SELECT slot_name, active FROM pg_replication_slots s LEFT JOIN V r ON s.active_pid = r.pid WHERE r.state IS NULL AND slot_type = 'physical'",
            "away|f",
        ),
        (
            "WITH a AS (SELECT 1, 2) SELECT * FROM a UNION ALL SELECT 0.5, (SELECT min(pid) FROM V) ORDER BY 1",
            "0.5|1;1|2",
        ),
        ("SELECT r.pid FROM V r WHERE NOT EXISTS (SELECT 1 FROM V o WHERE o.pid > r.pid)", "3"),
    ];
    for (sql, expected) in cases {
        let sql = sql.replace(" V", " pg_stat_replication");
        assert_eq!(query(&sql).as_deref(), Ok(expected), "{sql}");
    }
}

#[test]
fn invalid_queries_get_the_right_code() {
    let nested = format!("SELECT {}1{}", "(".repeat(100), ")".repeat(100));
    let long = format!("SELECT 1{}", "+1".repeat(3_000));
    let cases = [
        ("SELECT \"missing\" FROM pg_settings", code::UNDEFINED_COLUMN),
        ("SELECT name FROM pg_settings a, pg_settings b", code::AMBIGUOUS_COLUMN),
        ("SELECT * FROM sqlite_master", code::UNDEFINED_TABLE),
        ("SELECT load_extension('x')", code::UNDEFINED_FUNCTION),
        ("SELECT 1 FROM pg_stat_replication WHERE replay_lag > 5", code::TYPE_MISMATCH),
        ("SELECT 1 FROM pg_stat_replication WHERE replay_lag > 'soon'", code::INVALID_VALUE),
        ("SELECT 9223372036854775807 + 1", code::OUT_OF_RANGE),
        ("SELECT 1 INTO t", code::SYNTAX),
        ("SELECT 'open", code::SYNTAX),
        ("WITH a AS (DELETE FROM pg_settings) SELECT 1", code::SYNTAX),
        (&nested, code::LIMIT),
        (&long, code::LIMIT),
    ];
    for (sql, expected) in cases {
        assert_eq!(query(sql).map_err(|error| error.code), Err(expected), "{sql}");
    }
}

#[test]
fn no_prefix_of_a_query_panics() {
    let sql = "WITH a AS (SELECT 'é' \"ü\", 1.e+2, $1::int) SELECT a.*, CASE 1 WHEN 2 THEN -3 END \
               FROM a JOIN pg_settings s ON s.name NOT IN ('x') /* c */ ORDER BY 1 DESC LIMIT 1";
    let valid = sql.char_indices().filter(|(at, _)| crate::check_syntax(&sql[..*at]).is_ok());
    assert!(valid.count() < sql.len() / 4);
    assert_eq!(crate::check_syntax(sql), Ok(()));
}

#[test]
fn a_pattern_match_checks_the_deadline() {
    let tokens = lexer::tokenize("SELECT 'a' LIKE 'a'").expect("valid tokens");
    let plan = translate(&tokens, Vec::new()).expect("a valid query");
    let database = engine::open(&plan.sql, &sample(), Instant::now()).expect("a database");
    let error = database.query_row(&plan.sql, [], |_| Ok(())).expect_err("the deadline has passed");
    assert_eq!(error.sqlite_error_code(), Some(rusqlite::ErrorCode::OperationInterrupted));
}

#[test]
fn the_database_itself_refuses_writes_and_files() {
    let deadline = Instant::now() + Duration::from_secs(60);
    let database = engine::open("pg_settings", &sample(), deadline).expect("a database");
    for sql in [
        "DELETE FROM pg_settings",
        "CREATE TEMP TABLE t (a)",
        "ATTACH ':memory:' AS other",
        "VACUUM INTO ':memory:'",
        "PRAGMA temp_store = FILE",
        "SELECT * FROM pragma_database_list",
        "SELECT load_extension('')",
    ] {
        let error = database.execute_batch(sql).expect_err(sql).to_string();
        assert!(error.contains("auth"), "{sql}: {error}");
    }
}

#[test]
fn values_survive_both_formats() {
    let cases = [
        (Type::Bool, "t"),
        (Type::Int, "-5"),
        (Type::Float, "0.25"),
        (Type::Text, "é"),
        (Type::Lsn, "A/1F"),
        (Type::Interval, "-100:00:10"),
        (Type::Timestamp, "1999-12-31 23:59:59.25+00"),
    ];
    for (ty, text) in cases {
        let binary = ty.encode((&ty.parse(text).expect(text)).into()).expect(text);
        assert_eq!(ty.format((&ty.decode(&binary).expect(text)).into()).as_deref(), Ok(text));
    }
}
