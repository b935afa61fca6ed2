//! Each refusal is recognized by this release and by the earlier ones.

use std::fmt::Display;

use trefoil_wire::refusal::{Code, Effect, ErrorReply, Outage, Refusal, causes};

fn filled(refusal: Refusal, detail: &str) -> ErrorReply {
    let count = refusal.template().matches("{}").count();
    refusal.with(&vec![&detail as &dyn Display; count])
}

fn parsed(text: &str) -> ErrorReply {
    ErrorReply::parse(text.as_bytes())
}

/// A frozen copy of the classifier that nodes of release 0.4.0 apply to our replies.
fn outage_in_0_4_0(error: &str) -> Option<Outage> {
    let cause = error.strip_prefix("EXECABORT Transaction discarded because of: ");
    let (code, rest) = cause.unwrap_or(error).split_once(' ')?;
    let begins = |starts: &[&str]| starts.iter().any(|start| rest.starts_with(start));
    let is_unavailable = match code {
        "MASTERDOWN" => !rest.contains("the client's user has been deleted"),
        "NOQUORUM" => rest.contains("nothing was done"),
        "NOREPLICAS" => begins(&["Not enough good"]),
        "LOADING" => begins(&["Redis is", "this leader", "this new"]),
        "TRYAGAIN" => begins(&["this node cannot tell", "this slot is being", "the shard's slots"]),
        "MISCONF" if rest.ends_with("use another node") => return Some(Outage::Leaving),
        "UNKNOWN" if rest.contains("may or may not") || rest.contains("in part") => {
            return Some(Outage::Unknown);
        }
        "LOSTBRANCH" => return Some(Outage::LostBranch),
        _ => false,
    };
    is_unavailable.then_some(Outage::Unavailable)
}

#[test]
fn every_refusal_parses_back_to_itself_here_and_in_release_0_4_0() {
    for &refusal in Refusal::ALL {
        let reply = filled(refusal, "X");
        assert_eq!((reply.refusal(), reply.outage()), (Some(refusal), refusal.outage()));
        assert_eq!(Effect::of(reply.text()), refusal.effect(), "{reply}");
        let code = Code::of(reply.text()).expect("its code is defined");
        assert!(code != Code::Unknown || refusal.effect() == Effect::MayHaveRun, "{reply}");
        for location in ["f_1", "0a1b, on @user_script:12."] {
            assert_eq!(Refusal::parse(&format!("{reply} script: {location}")), Some(refusal));
        }
        for reply in [reply.clone(), reply.aborting_transaction()] {
            assert_eq!(parsed(reply.text()), reply);
            assert_eq!(outage_in_0_4_0(reply.text()), reply.outage(), "{reply}");
        }
    }
}

#[test]
fn the_texts_of_earlier_releases_are_recognized() {
    let lines = include_str!("released_refusals.txt").lines().filter(|it| !it.starts_with('#'));
    for line in lines {
        let [_, name, text] = line.splitn(3, ' ').collect::<Vec<_>>()[..] else { panic!("{line}") };
        let reply = parsed(text);
        assert_eq!(reply.refusal().map(|it| format!("{it:?}")).as_deref(), Some(name), "{line}");
        assert_eq!(reply.outage(), outage_in_0_4_0(text), "{line}");
    }
}

#[test]
fn details_do_not_change_a_refusal() {
    let others = Refusal::ALL.iter().filter(|it| **it != Refusal::UnknownUser);
    let mut details: Vec<String> = others.map(|it| filled(*it, "X").into()).collect();
    details.extend(["", "in part", "a script: b", "a script: b, on @c:1.", "{}"].map(String::from));
    details.push(format!("ERR no key named '{}'", Refusal::UnknownUser.text()));
    for &refusal in Refusal::ALL.iter().filter(|it| it.template().contains("{}")) {
        for detail in &details {
            let reply = parsed(filled(refusal, detail).text());
            assert_eq!(reply.outage(), refusal.outage(), "{reply}");
            assert_eq!(Effect::of(reply.text()), refusal.effect(), "{reply}");
            assert!(reply.refusal() == Some(refusal) || !refusal.template().ends_with("{}"));
        }
    }
}

#[test]
fn a_scripts_own_error_is_no_outage_unless_its_code_has_no_other_meaning() {
    for text in [
        "UNKNOWN job 17",
        "UNKNOWN the order was shipped in part",
        "UNKNOWN the user may or may not exist",
        "NOQUORUM nothing was done about the vote",
        "LOADING this new model takes a minute",
        "TRYAGAIN this slot is being cleaned",
        "MISCONF the printer is broken; use another node",
        "EXECABORT Transaction discarded because of previous errors.",
    ] {
        assert_eq!((parsed(text).refusal(), parsed(text).outage()), (None, None), "{text}");
    }
    assert_eq!(parsed("MASTERDOWN in other words").outage(), Some(Outage::Unavailable));
    assert_eq!(parsed("LOSTBRANCH in other words").outage(), Some(Outage::LostBranch));
    assert_eq!(Effect::of("UNKNOWN job 17"), Effect::MayHaveRun);
}

#[test]
fn a_refused_user_is_no_outage_on_any_node_of_the_way() {
    let mut reply = ErrorReply::from(Refusal::UnknownUser);
    for hops in 1..=3 {
        reply = Refusal::CannotForward.with(&[&"leader", &reply]);
        assert_eq!((reply.outage(), parsed(reply.text()).outage()), (None, None));
        assert_eq!(causes(reply.text()).nth(hops), Some(Refusal::UnknownUser.text()));
    }
}
