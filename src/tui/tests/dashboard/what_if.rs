//! The what-if page.

use super::driver::Driver;

#[test]
fn result_follows_the_cursor_until_a_row_is_marked() {
    let mut ui = Driver::at("W");
    ui.shows("If a fails");
    ui.press("j").shows("If b fails");
    ui.press("Space k").shows("If b fails");
    ui.press("/s04 Enter Space").shows("If b, s04 fail");
    ui.press("Space").shows("If b fails").wrote_nothing();
}

#[test]
fn selected_server_is_marked() {
    Driver::at(":s04 Enter W")
        .shows("If s04 fails")
        .shows("[x] s04");
}
