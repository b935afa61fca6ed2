//! Properties of the rule language, and checks that need access to the inside of a node.

use proptest::prelude::*;
use trefoil_commands::Flags;
use trefoil_node::acl::{CATEGORIES, InvalidRule, NewChannels, User, categories};
use trefoil_node::table::{Entry, TABLE};
use trefoil_replica::single_leader::replication::Role;

use crate::test_node;

const RULES: &str = "on off nopass resetpass reset >a <a >b ~* ~a %R~* %W~* %R~a ~a) ~( ~ & &* &a \
    resetkeys resetchannels +@all -@all +@read -@slow +get -get +config -config|set +config|get \
    +select|0 +select|1 -select -@connection ( ) (+get (~a)) () clearselectors";

proptest! {
    #[test]
    fn a_described_user_parses_to_the_same_user(
        calls in prop::collection::vec(
            prop::collection::vec(prop::sample::select(RULES.split(' ').collect::<Vec<_>>()), 1..4),
            1..12,
        ),
    ) {
        crate::install_commands();
        let mut user = User::new(NewChannels::All);
        for rules in calls {
            let rules: Vec<&[u8]> = rules.into_iter().map(str::as_bytes).collect();
            user = user.clone().with_rules(&rules, NewChannels::All).unwrap_or(user);
        }
        prop_assert_eq!(User::parse(&user.describe(), NewChannels::None), Ok(user));
    }
}

#[test]
fn a_stored_rule_for_a_removed_command_is_dropped() {
    crate::install_commands();
    let parse = |rules: &str| User::parse(rules.as_bytes(), NewChannels::None).expect("it loads");
    assert_eq!(parse("+@all -session|leader (+session|leader +get)"), parse("+@all (+get)"));
}

#[test]
fn oversized_rules_are_refused() {
    for text in ["( ".repeat(100_000), format!("~{}", "a".repeat(2 << 20))] {
        assert_eq!(User::parse(text.as_bytes(), NewChannels::None), Err(InvalidRule::TooLarge));
    }
}

#[test]
fn rules_know_every_category_and_every_key() {
    for entry in TABLE.with_subcommands() {
        assert!(categories(entry).all(|name| CATEGORIES.contains(&name)), "{}", entry.full_name);
        let is_checked = entry.full_name.starts_with("sort") || entry.full_name == "once";
        assert!(is_checked || entry.spec.unknown_keys.is_empty(), "{}", entry.full_name);
    }
}

#[test]
fn a_new_node_has_only_the_default_user() {
    let mut node = test_node(1);
    let mut client = node.client();
    node.check(
        &mut client,
        &[
            ("ACL WHOAMI", "$7 default"),
            ("ACL USERS", "*1 $7 default"),
            ("ACL LIST", "*1 $51 user default on nopass sanitize-payload ~* &* +@all"),
            ("ACL", "-ERR wrong number of arguments for 'acl' command"),
        ],
    );
}

#[test]
fn a_full_sync_does_not_unlock_the_default_user() {
    let mut node = test_node(1);
    let mut client = node.client();
    node.check(&mut client, &[("ACL SETUSER default off", "+OK")]);
    node.node.replica.replication.set_role(Role::Loading);
    node.node.replica.keyspace.reset();
    assert!(node.node.requires_auth());
}

#[test]
fn no_command_exempts_a_client_from_its_rules() {
    let mut node = test_node(1);
    let mut client = node.client();
    node.check(
        &mut client,
        &[("ACL SETUSER nobody on >pw -@all", "+OK"), ("AUTH nobody pw", "+OK")],
    );
    let own = node.node.replica.replication.identity().node;
    let reply = node.run(&mut client, &format!("SESSION LEADER {own}"));
    assert!(reply.starts_with("-ERR unknown subcommand"), "{reply}");
    for proof in ["\"\"", &"0".repeat(64)] {
        let reply = node.run(&mut client, &format!("SESSION USER nobody {proof}"));
        assert!(reply.starts_with('-'), "{reply}");
    }
    // As in Redis, the commands that log in or out need no permission.
    let is_checked = |it: &&Entry| it.subcommands.is_empty() && !it.spec.flags.has(Flags::NO_AUTH);
    for entry in TABLE.with_subcommands().filter(is_checked) {
        let mut words: Vec<&str> = entry.full_name.split('|').collect();
        words.resize(words.len().max(entry.spec.arity.unsigned_abs().into()), "0");
        let reply = node.run(&mut client, &words.join(" "));
        assert!(reply.contains("NOPERM"), "{words:?}: {reply}");
        assert!(!client.session.is_peer(), "{words:?}");
    }
    // A forwarding node sends MULTI by itself, and has checked its client's.
    let mut peer = node.peer();
    node.check(&mut peer, &[("AUTH nobody pw", "+OK"), ("MULTI", "+OK")]);
    assert!(node.run(&mut peer, "GET k").starts_with("-NOPERM"));
}
