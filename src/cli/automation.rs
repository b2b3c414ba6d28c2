//! The automation flags of `pool set`.

use clap::Args;
use jiff::SignedDuration;

use crate::model::{
    AutomationMode, AutomationSettings, Bytes, Capacity,
    automation::{parse_duration, parse_memory_limit},
};

#[derive(Debug, Args)]
#[command(next_help_heading = "Automation")]
pub struct AutomationArgs {
    /// Repair or replace NotReady workers: off, propose (initially) or auto
    #[arg(long, group = "change", value_name = "MODE")]
    auto_heal: Option<AutomationMode>,
    /// Grace period before a NotReady worker is healed (initially 5m)
    #[arg(long, group = "change", value_name = "DURATION", value_parser = parse_duration)]
    heal_after: Option<SignedDuration>,
    /// Add and remove workers as pod requests change: off (initially), propose or auto
    #[arg(long, group = "change", value_name = "MODE")]
    autoscale: Option<AutomationMode>,
    /// Fewest worker cores that autoscaling keeps
    #[arg(long, group = "change", value_name = "N")]
    min_cores: Option<u32>,
    /// Most worker cores that autoscaling grows to; 0 is unlimited
    #[arg(long, group = "change", value_name = "N")]
    max_cores: Option<u32>,
    /// Least worker memory that autoscaling keeps, such as 64GiB
    #[arg(long, group = "change", value_name = "SIZE", value_parser = parse_memory_limit)]
    min_memory: Option<Bytes>,
    /// Most worker memory that autoscaling grows to; 0 is unlimited
    #[arg(long, group = "change", value_name = "SIZE", value_parser = parse_memory_limit)]
    max_memory: Option<Bytes>,
    /// Grow to keep this share of CPU and memory unrequested (initially 0)
    #[arg(long, group = "change", value_name = "PERCENT", value_parser = parse_percent)]
    headroom: Option<u8>,
    /// Consider removing workers whose requests are below this share (initially 50); 0 never shrinks
    #[arg(long, group = "change", value_name = "PERCENT", value_parser = parse_percent)]
    scale_down_utilization: Option<u8>,
    /// How long a worker must be underused before it is removed (initially 10m)
    #[arg(long, group = "change", value_name = "DURATION", value_parser = parse_duration)]
    scale_down_unneeded_time: Option<SignedDuration>,
    /// How long after adding a worker none is removed (initially 10m)
    #[arg(long, group = "change", value_name = "DURATION", value_parser = parse_duration)]
    scale_down_delay_after_add: Option<SignedDuration>,
    /// Renew certificates 30 days before they expire: off, propose (initially) or auto
    #[arg(long, group = "change", value_name = "MODE")]
    renew_certs: Option<AutomationMode>,
    /// The pool with the higher priority gets the last spare (initially 0)
    #[arg(
        long,
        group = "change",
        value_name = "N",
        allow_negative_numbers = true
    )]
    priority: Option<i32>,
}

impl AutomationArgs {
    /// Returns `old` with the given flags applied. The result is not validated.
    pub fn apply(&self, old: AutomationSettings) -> AutomationSettings {
        AutomationSettings {
            auto_heal: self.auto_heal.unwrap_or(old.auto_heal),
            heal_after: self.heal_after.unwrap_or(old.heal_after),
            autoscale: self.autoscale.unwrap_or(old.autoscale),
            min: Capacity::new(
                self.min_cores.unwrap_or(old.min.cores),
                self.min_memory.unwrap_or(old.min.memory),
            ),
            max: Capacity::new(
                self.max_cores.unwrap_or(old.max.cores),
                self.max_memory.unwrap_or(old.max.memory),
            ),
            headroom: self.headroom.unwrap_or(old.headroom),
            scale_down_utilization: self
                .scale_down_utilization
                .unwrap_or(old.scale_down_utilization),
            scale_down_unneeded_time: self
                .scale_down_unneeded_time
                .unwrap_or(old.scale_down_unneeded_time),
            scale_down_delay_after_add: self
                .scale_down_delay_after_add
                .unwrap_or(old.scale_down_delay_after_add),
            renew_certs: self.renew_certs.unwrap_or(old.renew_certs),
            priority: self.priority.unwrap_or(old.priority),
        }
    }
}

fn parse_percent(text: &str) -> Result<u8, &'static str> {
    text.trim_end_matches('%')
        .parse()
        .map_err(|_| "expected a whole percentage, such as 20")
}
