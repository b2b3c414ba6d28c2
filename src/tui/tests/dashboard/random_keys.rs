//! No key sequence panics, or changes anything that was not displayed first.
//!
//! Set `PROPTEST_CASES` to try more sequences.

use std::cell::Cell;

use pooldeck_fixtures::fleet;
use pooldeck_state::store::command::CommandKind;
use pooldeck_tui::{Effect, Msg, Settings};
use proptest::{collection::vec, prelude::*, sample::select};

use super::{driver::Driver, screens::every_screen};

/// Single keys, and sequences that reach a confirmation.
const INPUT: &str = "j,k,G,Tab,Enter,Esc,Esc Esc Esc,Space,*,+,-,=,C,b,r,s,>,F,P,e,t,l,?,/,:,1,2,3,4,5,o,Y,\
    R + Enter Y,R - Enter web Y,N db Tab 16 Enter Y,A Enter Y,A j Enter . Enter,A G k Enter Y,\
    p Y,X Y,w Y,u Y,f web Space db/pg Enter,E Y";

fn inputs() -> impl Strategy<Value = Vec<&'static str>> {
    vec(select(INPUT.split(',').collect::<Vec<_>>()), 1..12)
}

#[test]
fn read_only_never_writes() {
    let settings = Settings {
        read_only: true,
        ..Settings::default()
    };
    proptest!(ProptestConfig::with_cases(2), |(inputs in inputs(), width in 60..170_u16, height in 16..50_u16)| {
        for (_, mut ui) in every_screen(settings.clone()) {
            ui.press("o Y").press(&inputs.join(" "));
            ui.wrote_nothing().draw(width, height);
        }
    });
    for keys in ["j A /protect Enter Y", "jj A /unprotect Enter web Enter"] {
        Driver::new(settings.clone(), fleet::world())
            .press(keys)
            .wrote_nothing()
            .shows("read-only");
    }
}

#[test]
fn only_confirmation_keys_write() {
    for (_, mut ui) in every_screen(Settings::default()) {
        // The tab keys and `q` would leave the screen. `l`, `o` and `s` reach a server, but change nothing.
        for key in ('!'..='~').rev().filter(|it| !"Ylosq12345".contains(*it)) {
            ui.wait(400).key(&key.to_string()).wrote_nothing();
        }
    }
}

#[test]
fn submitted_plan_is_the_displayed_one() {
    let submissions = Cell::new(0);
    let check = |inputs: &[&str], gone: &str| {
        let mut ui = Driver::at("jj");
        for key in inputs.iter().flat_map(|it| it.split(' ')) {
            let shown = if matches!(key, "Y" | "Enter") {
                ui.text_at(80, 50)
            } else {
                String::new()
            };
            if key == "Y" {
                ui.status(fleet::without(gone));
            }
            if let [Effect::Submit(command)] = &ui.press(key).writes()[..] {
                if let CommandKind::Confirm(plan) = &command.kind {
                    submissions.set(submissions.get() + 1);
                    for (sign, members) in
                        [('+', &plan.summary.incoming), ('-', &plan.summary.outgoing)]
                    {
                        for member in members {
                            let mut groups = shown
                                .lines()
                                .filter(|line| line.starts_with(&format!("│ {sign} ")));
                            assert!(
                                groups.any(|line| line.contains(member.server.as_str())),
                                "{shown}"
                            );
                        }
                    }
                }
                ui.send(Msg::Finished(Ok(String::new())));
            }
            ui.effects.clear();
        }
    };
    let first = vec!["R 112 Enter Y", "R 72 Enter web Y", "N db Tab 16 Enter Y"];
    let gone = vec!["s23", "s24", "s59", "s60"];
    // Fixed cases prove that the check sees submissions, whatever the random ones do.
    for keys in &first {
        for server in &gone {
            check(&[keys], server);
        }
    }
    assert!(submissions.get() > 0);
    proptest!(ProptestConfig::with_cases(8), |(first in select(first), rest in inputs(), gone in select(gone))| {
        check(&[vec![first], rest].concat(), gone);
    });
}
