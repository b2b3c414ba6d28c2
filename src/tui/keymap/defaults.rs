//! Default key bindings, in footer and help order.

use crossterm::event::KeyCode;

use super::{Binding, KeyContext as P, UiCommand as C, ch, ctrl, entry, key};

/// Every command there is.
pub const TABLE: &[Binding] =
    &joined::<{ ACTION_BINDINGS.len() + VIEW_BINDINGS.len() + NAVIGATION_BINDINGS.len() }>();

const DIALOGS: &[P] = &[P::Resize, P::Create];
const FIELDS: &[P] = &[
    P::Pools,
    P::Resize,
    P::Create,
    P::Preview,
    P::Palette,
    P::Text,
    P::Field,
    P::Question,
];

/// What marks, asks, opens and plans.
const ACTION_BINDINGS: &[Binding] = &[
    entry(
        C::Mark,
        "mark",
        &[ch(' ')],
        &[P::Servers, P::Resize, P::Create, P::Offer],
        "mark a server, tick it in a dialog",
    )
    .foot(&[
        (P::Servers, "mark"),
        (P::Offer, "tick"),
        (P::Resize, "tick"),
        (P::Create, "tick"),
    ]),
    entry(
        C::More,
        "more",
        &[ch('+')],
        DIALOGS,
        "more, by the size of one server",
    )
    .foot(&[(P::Resize, "more"), (P::Create, "more")]),
    entry(
        C::Less,
        "less",
        &[ch('-')],
        DIALOGS,
        "less, by the size of one server",
    )
    .foot(&[(P::Resize, "less"), (P::Create, "less")]),
    entry(
        C::Suggest,
        "suggestion",
        &[ch('=')],
        DIALOGS,
        "the servers that fit the numbers best",
    )
    .foot(&[(P::Resize, "best"), (P::Create, "best")]),
    entry(
        C::Confirm,
        "confirm",
        &[ch('Y')],
        &[P::Preview, P::Text, P::Question, P::Menu, P::Lines],
        "say yes to what is shown; Enter never does",
    )
    .foot(&[(P::Question, "confirm")]),
    entry(
        C::Agree,
        "agree",
        &[ch('y')],
        &[P::Menu, P::Lines],
        "say yes to what is shown",
    )
    .foot(&[(P::Lines, "write them")]),
    entry(
        C::Lines,
        "lines",
        &[ch('w')],
        &[P::Offer],
        "the lines that offer what is ticked",
    )
    .foot(&[(P::Offer, "lines")]),
    entry(
        C::Open,
        "open",
        &[key(KeyCode::Enter)],
        &P::ALL,
        "open it; in a dialog, the next step",
    )
    .foot(&[
        (P::Pools, "open"),
        (P::Pool, "server"),
        (P::Servers, "open"),
        (P::Offer, "why"),
        (P::Runs, "open"),
        (P::Problems, "open"),
        (P::History, "open"),
        (P::Resize, "preview"),
        (P::Create, "preview"),
        (P::Menu, "choose"),
        (P::Palette, "do it"),
        (P::Text, "done"),
    ]),
    entry(
        C::Resize,
        "resize",
        &[ch('R')],
        &[
            P::Pools,
            P::Pool,
            P::Servers,
            P::Server,
            P::Runs,
            P::Run,
            P::Problems,
        ],
        "another size for a pool: by numbers or servers",
    )
    .also("shrink grow smaller larger")
    .foot(&[
        (P::Pools, "resize"),
        (P::Pool, "resize"),
        (P::Servers, "resize"),
    ]),
    entry(
        C::Actions,
        "actions",
        &[ch('A')],
        &[
            P::Pools,
            P::Pool,
            P::Servers,
            P::Server,
            P::Runs,
            P::Run,
            P::Problems,
            P::Offer,
        ],
        "the menu of everything that changes something",
    )
    .foot(&[
        (P::Offer, "host keys, sudo …"),
        (P::Problems, "actions"),
        (P::Pools, "actions"),
        (P::Pool, "actions"),
        (P::Servers, "actions"),
        (P::Server, "actions"),
        (P::Runs, "actions"),
        (P::Run, "answer, pause, cancel …"),
    ]),
    entry(
        C::TakeBack,
        "take back",
        &[ch('u')],
        P::VIEWS,
        "the question that undoes what was just done",
    )
    .also("undo"),
    entry(
        C::Log,
        "log",
        &[ch('l')],
        &[P::Run],
        "all that the step printed",
    )
    .foot(&[(P::Run, "whole log")]),
    entry(
        C::Replan,
        "plan again",
        &[ch('r')],
        &[P::Preview],
        "plan again on what is known now",
    )
    .foot(&[(P::Preview, "plan again")]),
    entry(
        C::Blocked,
        "if held up",
        &[ch('b')],
        &[P::Preview],
        "when a drain is held up: put the server back, wait, name another",
    )
    .foot(&[(P::Preview, "if held up")]),
    entry(
        C::Next,
        "next",
        &[key(KeyCode::Tab)],
        FIELDS,
        "next list, next field",
    )
    .foot(&[
        (P::Pools, "list"),
        (P::Preview, "next field"),
        (P::Palette, "complete"),
        (P::Field, "next field"),
        (P::Question, "first field"),
    ]),
    entry(
        C::Previous,
        "previous",
        &[key(KeyCode::BackTab)],
        FIELDS,
        "list or field before",
    ),
];

/// The three parts as one.
const fn joined<const N: usize>() -> [Binding; N] {
    let parts = [ACTION_BINDINGS, VIEW_BINDINGS, NAVIGATION_BINDINGS];
    let mut all = [ACTION_BINDINGS[0]; N];
    let (mut part, mut at, mut to) = (0, 0, 0);
    while part < parts.len() {
        while at < parts[part].len() {
            all[to] = parts[part][at];
            (at, to) = (at + 1, to + 1);
        }
        (part, at) = (part + 1, 0);
    }
    all
}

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

/// Its part of the table.
pub const NAVIGATION_BINDINGS: &[Binding] = &[
    entry(C::Up, "up", &[key(KeyCode::Up), ch('k')], &P::ALL, "one up"),
    entry(
        C::Down,
        "down",
        &[key(KeyCode::Down), ch('j')],
        &P::ALL,
        "one down",
    )
    .foot(&[
        (P::Help, "down"),
        (P::ToDo, "down"),
        (P::Run, "step"),
        (P::Log, "line"),
    ]),
    entry(
        C::PageUp,
        "page up",
        &[key(KeyCode::PageUp)],
        &P::ALL,
        "a page up",
    ),
    entry(
        C::PageDown,
        "page down",
        &[key(KeyCode::PageDown)],
        &P::ALL,
        "a page down",
    )
    .foot(&[(P::Help, "page")]),
    entry(
        C::Top,
        "top",
        &[ch('g'), key(KeyCode::Home)],
        P::NOT_TEXT,
        "to the first",
    ),
    entry(
        C::Bottom,
        "bottom",
        &[ch('G'), key(KeyCode::End)],
        P::NOT_TEXT,
        "to the last; in a log, follow it",
    )
    .foot(&[(P::Log, "follow")]),
    entry(
        C::Back,
        "back",
        &[key(KeyCode::Esc), key(KeyCode::Backspace)],
        &P::ALL,
        "one level back",
    )
    .foot(&[
        (P::Pool, "back"),
        (P::Servers, "back"),
        (P::Server, "back"),
        (P::Runs, "back"),
        (P::Run, "back"),
        (P::Log, "back"),
        (P::Problems, "back"),
        (P::History, "back"),
        (P::Help, "back"),
        (P::Resize, "back"),
        (P::Create, "back"),
        (P::Preview, "back"),
        (P::Menu, "back"),
        (P::Palette, "back"),
        (P::Text, "back"),
        (P::Field, "back"),
        (P::Question, "back"),
        (P::Offer, "back"),
        (P::ToDo, "back"),
        (P::Lines, "back"),
    ]),
    entry(
        C::Close,
        "close",
        &[ch('q')],
        P::NOT_TEXT,
        "one level back; at home, leave the deck",
    )
    .foot(&[(P::Pools, "leave")]),
    entry(
        C::Help,
        "help",
        &[ch('?')],
        P::NOT_TEXT,
        "the keys of this screen",
    )
    .foot(&[
        (P::Pools, "help"),
        (P::Pool, "help"),
        (P::Servers, "help"),
        (P::Server, "help"),
        (P::Runs, "help"),
        (P::Run, "help"),
        (P::Problems, "help"),
        (P::History, "help"),
        (P::Resize, "help"),
        (P::Create, "help"),
        (P::Preview, "help"),
    ]),
    entry(
        C::Reload,
        "reload",
        &[],
        P::NOT_TEXT,
        "read your theme and keys again, as happens by itself",
    ),
    entry(
        C::Repaint,
        "repaint",
        &[ctrl('l')],
        &P::ALL,
        "draw all anew",
    ),
    entry(
        C::Suspend,
        "suspend",
        &[ctrl('z')],
        &P::ALL,
        "back to the shell for a while; `fg` returns",
    ),
    entry(
        C::Quit,
        "quit",
        &[ctrl('c')],
        &P::ALL,
        "leave the deck; what runs goes on",
    ),
];
