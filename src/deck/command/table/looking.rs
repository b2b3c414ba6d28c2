
use super::{C, Binding, P, ch, entry};

const COPIED: &[P] = &[
    P::Pools,
    P::Pool,
    P::Servers,
    P::Server,
    P::Runs,
    P::Run,
    P::Problems,
    P::History,
    P::Preview,
    P::ToDo,
];

/// Where `/` takes a text.
const SEARCHED: &[P] = &[
    P::Offer,
    P::Servers,
    P::Runs,
    P::Problems,
    P::History,
    P::Help,
    P::Log,
];

/// Its part of the table.
pub const VIEW_BINDINGS: &[Binding] = &[
    entry(
        C::Sort,
        "sort",
        &[ch('s')],
        &[P::Servers],
        "sort by the next column",
    )
    .foot(&[(P::Servers, "sort")]),
    entry(
        C::Group,
        "group",
        &[ch('v')],
        &[P::Servers],
        "group by pool, by zone, not at all",
    )
    .foot(&[(P::Servers, "group")]),
    entry(
        C::ShowPools,
        "pools",
        &[ch('1')],
        P::VIEWS,
        "home: pools, problems, runs",
    )
    .foot(&[(P::Servers, "pools"), (P::Runs, "pools")]),
    entry(
        C::ShowServers,
        "servers",
        &[ch('2')],
        P::VIEWS,
        "all servers",
    )
    .foot(&[(P::Pools, "servers"), (P::Runs, "servers")]),
    entry(C::ShowRuns, "runs", &[ch('3')], P::VIEWS, "all runs").foot(&[(P::History, "runs")]),
    entry(
        C::ShowProblems,
        "problems",
        &[ch('4')],
        P::VIEWS,
        "everything that is wrong, worst first",
    ),
    entry(
        C::ShowHistory,
        "history",
        &[ch('5')],
        P::VIEWS,
        "who did what, and how it ended",
    ),
    entry(
        C::Palette,
        "find",
        &[ch(':')],
        P::VIEWS,
        "any command, pool, server or run, by typing its name",
    )
    .foot(&[
        (P::Pools, "find"),
        (P::Pool, "find"),
        (P::Servers, "find"),
        (P::Server, "find"),
        (P::Runs, "find"),
        (P::Problems, "find"),
        (P::History, "find"),
    ]),
    entry(
        C::Visit,
        "k9s",
        &[ch('o')],
        &[P::Pools, P::Pool, P::Servers, P::Server, P::Runs, P::Run],
        "k9s on this pool, else a shell with kubectl",
    )
    .also("kubectl shell")
    .foot(&[(P::Pool, "k9s")]),
    entry(
        C::Copy,
        "copy",
        &[ch('c')],
        COPIED,
        "what is selected, into the terminal's clipboard",
    )
    .foot(&[
        (P::Preview, "copy the command"),
        (P::ToDo, "copy the command"),
    ]),
    entry(
        C::Mouse,
        "mouse",
        &[ch('m')],
        P::VIEWS,
        "the wheel for the deck, or the mouse for the terminal",
    ),
    entry(
        C::Offer,
        "offer",
        &[ch('O')],
        P::VIEWS,
        "which servers may be used at all",
    ),
    entry(
        C::Filter,
        "filter",
        &[ch('/')],
        SEARCHED,
        "show only what holds a text; in a log, go there",
    )
    .foot(&[
        (P::Servers, "filter"),
        (P::Runs, "filter"),
        (P::Problems, "filter"),
        (P::History, "filter"),
        (P::Help, "find"),
        (P::Log, "find"),
    ]),
    entry(
        C::Match,
        "next match",
        &[ch('n')],
        SEARCHED,
        "the next row or line that holds the text",
    )
    .foot(&[(P::Log, "next match")]),
    entry(
        C::MatchBefore,
        "match before",
        &[ch('N')],
        SEARCHED,
        "the row or line before that holds it",
    ),
    entry(
        C::MarkAll,
        "mark all",
        &[ch('*')],
        &[P::Servers, P::Offer],
        "mark all servers that are shown",
    )
    .foot(&[(P::Offer, "all free")]),
    entry(
        C::MarkTo,
        "mark to here",
        &[ch('V')],
        &[P::Servers],
        "mark all from the last mark to the cursor",
    ),
    entry(
        C::ClearMarks,
        "clear marks",
        &[ch('C')],
        &[P::Servers, P::Offer],
        "take all marks away",
    ),
    entry(
        C::ShowHidden,
        "show hidden",
        &[ch('h')],
        &[P::Servers],
        "drop the filter, so that every mark is shown",
    ),
    entry(
        C::ClearHidden,
        "clear hidden",
        &[ch('H')],
        &[P::Servers],
        "take the marks away that the filter hides",
    ),
    entry(
        C::Reverse,
        "reverse",
        &[ch('S')],
        &[P::Servers],
        "sort the other way round: the smallest first",
    ),
    entry(
        C::Hold,
        "hold",
        &[ch('f')],
        &[P::Servers],
        "hold the rows where they are, or let them go",
    ),
    entry(
        C::Theme,
        "colours",
        &[ch('t')],
        P::VIEWS,
        "the next set of colours, as long as this deck is open",
    ),
];
