//! The pods of a pool, namespace, label value or node, with what each uses and requests.

use std::cmp::Reverse;

use pooldeck_model::{
    PoolName,
    cluster::{
        pool_usage::{Grouping, Metric, PodUsage},
        scheduling::Labels,
    },
    name::natural_cmp,
    pool::labels::LabelSelector,
};
use pooldeck_status::{
    Health, format,
    pool_usage::{UsageReport, amount_text},
};
use ratatui::{
    buffer::Buffer,
    layout::{Position, Rect},
};

use super::{KeyHint, Screen};
use crate::{
    Effect, Subscription,
    actions::Target,
    context::Context,
    keymap::Command,
    widgets::{
        caption, cells,
        input::Filter,
        panel, render_lines,
        table::{Column, KeyedTable},
        take_top,
        text::Paragraphs,
    },
};

/// The order of pods or of their groups. Amounts are sorted largest first.
#[derive(Clone, Copy, Default, strum::Display, strum::FromRepr)]
pub enum UsageOrder {
    #[default]
    #[strum(to_string = "CPU used")]
    CpuUsed,
    #[strum(to_string = "memory used")]
    MemoryUsed,
    #[strum(to_string = "CPU requested")]
    CpuRequested,
    #[strum(to_string = "memory requested")]
    MemoryRequested,
    #[strum(to_string = "name")]
    Name,
}

impl UsageOrder {
    /// Returns the following order, or `None` after the last.
    pub const fn next(self) -> Option<Self> {
        Self::from_repr(self as usize + 1)
    }

    /// Sorts `rows`. Unknown amounts come last, and equal ones are sorted by name.
    pub fn sort<T>(
        self,
        rows: &mut [T],
        name: impl Fn(&T) -> &str,
        amount: impl Fn(&T, Metric) -> Option<u64>,
    ) {
        rows.sort_by(|a, b| natural_cmp(name(a), name(b)));

        let metric = match self {
            Self::CpuUsed => Metric::CpuUsed,
            Self::MemoryUsed => Metric::MemoryUsed,
            Self::CpuRequested => Metric::CpuRequested,
            Self::MemoryRequested => Metric::MemoryRequested,
            Self::Name => return,
        };
        rows.sort_by_key(|row| Reverse(amount(row, metric)));
    }
}

/// Which of a pool's pods a page lists.
pub enum PodScope {
    All,
    /// Those in this namespace, or with this value of the pool's usage label.
    Group(Grouping, String),
    Node(String),
}

pub struct PodsPage {
    pool: PoolName,
    scope: PodScope,
    order: UsageOrder,
    filter: Filter,
    /// `None` until the store has been read.
    report: Option<UsageReport>,
    /// By `namespace/name`.
    table: KeyedTable<String>,
}

impl PodsPage {
    pub fn new(pool: PoolName, scope: PodScope) -> Self {
        Self {
            pool,
            scope,
            order: UsageOrder::default(),
            filter: Filter::default(),
            report: None,
            table: KeyedTable::default(),
        }
    }

    fn node_of(&self, name: &str) -> Option<pooldeck_model::ServerName> {
        let pods = &self.report.as_ref()?.sample.as_ref()?.pods;
        pods.iter().find(|pod| pod.name == name)?.node.parse().ok()
    }

    /// Returns whether a pod is in the page's scope and matches its filter. `label` is the key of
    /// the pool's usage label.
    fn lists(&self, pod: &PodUsage, label: &str) -> bool {
        let is_in_scope = match &self.scope {
            PodScope::All => true,
            PodScope::Group(grouping, name) => pod.group(*grouping) == name,
            PodScope::Node(name) => pod.node == *name,
        };

        is_in_scope
            && self
                .filter
                .matches_selectors(&[&pod.name, &pod.node], |selector: LabelSelector| {
                    let labels = filter_labels(pod, label);
                    selector.matches_with(|key| labels.get(key).map(String::as_str))
                })
    }
}

/// Returns the labels that a selector in the filter can use for a pod.
fn filter_labels(pod: &PodUsage, label: &str) -> Labels {
    let own = pod.label.as_deref().map(|value| (label, value));
    let fields = [
        ("namespace", pod.group(Grouping::Namespace)),
        ("node", &pod.node),
    ];
    let pairs = fields.into_iter().chain(own);
    pairs
        .map(|(key, value)| (key.to_owned(), value.to_owned()))
        .collect()
}

impl Screen for PodsPage {
    fn title(&self) -> String {
        match &self.scope {
            PodScope::All => format!("Pods of {}", self.pool),
            PodScope::Group(_, name) => format!("Pods of {name}"),
            PodScope::Node(name) => format!("Pods on {name}"),
        }
    }

    fn hints(&self, _: &Context) -> Vec<KeyHint> {
        vec![
            (Command::Log, "logs"),
            (Command::Sort, "sort"),
            (Command::Filter, "filter"),
            (Command::Copy, "copy name"),
            (Command::Kubectl, "kubectl"),
        ]
    }

    fn target(&self, _: &Context) -> Target {
        Target::Pool(self.pool.clone(), None)
    }

    fn subscription(&self, ctx: &Context) -> Subscription {
        Subscription {
            pool_usage: Some((self.pool.clone(), ctx.range)),
            ..Subscription::default()
        }
    }

    /// The page shows none of the pool's alerts.
    fn remedies(&self, _: &Context) -> Vec<pooldeck_model::SuggestedCommand> {
        Vec::new()
    }

    fn filter(&mut self) -> Option<&mut Filter> {
        Some(&mut self.filter)
    }

    fn refresh(&mut self, ctx: &mut Context) {
        self.report = super::pool_usage::report(ctx, &self.pool, Grouping::Namespace);

        let mut pods = Vec::new();
        if let Some(sample) = self
            .report
            .as_ref()
            .and_then(|report| report.sample.as_ref())
        {
            pods.extend(
                sample
                    .pods
                    .iter()
                    .filter(|pod| self.lists(pod, &sample.label)),
            );
        }

        self.order
            .sort(&mut pods, |pod| &pod.name, |pod, metric| pod.amount(metric));
        self.table
            .set_rows(pods.into_iter().map(|pod| pod.name.clone()));
    }

    fn on_command(&mut self, ctx: &mut Context, command: Command) -> bool {
        match (command, self.table.selected()) {
            (Command::Sort, _) => {
                self.order = self.order.next().unwrap_or_default();
                self.refresh(ctx);
                self.table.on_command(Command::Top);
            }
            (Command::Log | Command::Open, Some(_)) if ctx.settings.read_only => {
                ctx.warn("This dashboard is read-only.");
            }
            (Command::Log | Command::Open, Some(name)) => match self.node_of(name) {
                Some(server) => ctx.push(super::log::LogPage::of_pod(server, name.clone())),
                None => ctx.warn(&format!("{name} has no log, because it is not scheduled.")),
            },
            (Command::Copy, Some(name)) => _ = ctx.emit(Effect::Copy(name.clone())),
            _ => return self.table.on_command(command),
        }
        true
    }

    fn on_click(&mut self, _: &mut Context, position: Position) -> Option<Command> {
        self.table.click(position)?.then_some(Command::Open)
    }

    fn view(&mut self, ctx: &Context, mut area: Rect, buf: &mut Buffer) {
        let theme = ctx.theme();
        let Some(report) = &self.report else {
            return render_lines([super::pool_usage::placeholder(ctx, &self.pool)], area, buf);
        };

        let mut notes = Paragraphs::new(theme, area.width);
        let problem = match &report.sample {
            Some(sample) => sample.metrics_error.clone(),
            None => report.problems().pop(),
        };
        if let Some(problem) = problem {
            notes.finding(Health::Unknown, &super::pool_usage::describe(ctx, &problem));
        }
        let notes = notes.limit(3);
        let height = cells(notes.len());
        render_lines(notes, take_top(&mut area, height), buf);

        let Some(sample) = &report.sample else {
            return;
        };
        let count = format::count(self.table.keys().len(), "pod");
        let mut block = panel(theme, format!("{count} by {}", self.order));
        if let Some(all) = report.total.current.map(|current| current.pods as usize)
            && sample.pods.len() < all
        {
            let note = format!(
                "Only the largest {} of the pool's {all} pods are recorded",
                sample.pods.len()
            );
            block = block.title_bottom(caption(theme.muted(note)));
        }

        let columns = [
            Column::text("POD", 20).grow(90),
            Column::text("NODE", ctx.status.name_width).from(1),
            Column::number("CPU USED", 8),
            Column::number("CPU REQ", 7),
            Column::number("GiB USED", 8),
            Column::number("GiB REQ", 7),
        ];

        self.table
            .render(theme, block, &columns, area, buf, |name, widths| {
                let pod = sample.pods.iter().find(|pod| pod.name == *name)?;
                let amount = |metric| amount_text(metric, pod.amount(metric)).into();
                Some(vec![
                    format::short(name, widths[0].into()).into(),
                    theme.muted(pod.node.clone()).into(),
                    amount(Metric::CpuUsed),
                    amount(Metric::CpuRequested),
                    amount(Metric::MemoryUsed),
                    amount(Metric::MemoryRequested),
                ])
            });
    }
}
