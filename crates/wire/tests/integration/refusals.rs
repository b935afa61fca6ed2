//! Each refusal is recognized by this release and by the previous one.

use std::fmt::Display;

use trefoil_wire::refusal::{Code, Effect, ErrorReply, Outage, Refusal, causes};

fn filled(refusal: Refusal, detail: &str) -> ErrorReply {
    let count = refusal.template().matches("{}").count();
    refusal.with(&vec![&detail as &dyn Display; count])
}

fn parsed(text: &str) -> ErrorReply {
    ErrorReply::parse(text.as_bytes())
}

/// The name, effect, outage and text of each refusal of the previous release.
fn released() -> impl Iterator<Item = [&'static str; 4]> {
    let lines = include_str!("released_refusals.txt").lines().filter(|it| !it.starts_with('#'));
    lines.map(|line| Vec::from_iter(line.splitn(4, ' ')).try_into().expect("it has four columns"))
}

#[test]
fn every_refusal_parses_back_to_itself() {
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
        }
    }
}

#[test]
fn the_texts_of_the_previous_release_keep_their_meaning() {
    for [name, effect, outage, text] in released() {
        let reply = parsed(text);
        assert_eq!(reply.refusal().map_or("-".into(), |it| format!("{it:?}")), name, "{text}");
        assert_eq!(format!("{:?}", Effect::of(text)), effect, "{text}");
        assert_eq!(reply.outage().map_or("None".into(), |it| format!("{it:?}")), outage, "{text}");
    }
}

#[test]
fn the_previous_release_can_classify_a_new_refusal_by_its_code() {
    for &refusal in Refusal::ALL {
        let reply = filled(refusal, "X");
        if released().all(|[.., text]| text != reply.text()) {
            let code = Code::of(reply.text()).expect("its code is defined").word();
            let unknown = parsed(&format!("{code} in other words"));
            assert_eq!(unknown.outage(), refusal.outage(), "{reply}");
            assert_eq!(Effect::of(unknown.text()), refusal.effect(), "{reply}");
        }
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
