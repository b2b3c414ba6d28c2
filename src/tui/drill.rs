//! The menu action that starts a drill.

use super::{
    actions::Action,
    screens::dialog::{Dialog, Outcome},
};
use crate::{
    model::{PoolName, automation::parse_duration},
    ops::Drill,
};

pub fn action(pool: &PoolName) -> Action {
    let drill = Drill::new(pool.clone());
    let text = "Reboots one server while a sample service is under load, and reports errors, latency and recovery time. You review the plan first.";
    let dialog = Dialog::new(format!("Run a drill on {pool}"), text, move |_, values| {
        let server = (!values[0].is_empty()).then(|| values[0].parse());
        let request = Drill {
            server: server.transpose()?,
            max_duration: parse_duration(values[1])?,
            ..drill.clone()
        };
        Ok(Outcome::Review(Box::new(request.into())))
    });
    Action::dialog(
        dialog
            .field("Server", "the worker with the fewest pods at risk")
            .field("Longest load", "1m to 1h")
            .value(format!("{:#}", Drill::DEFAULT_DURATION)),
    )
}
