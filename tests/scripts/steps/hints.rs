//! `as_command` in `lib.sh`: the commands that a script suggests.

use crate::harness::{Host, Step};

#[test]
fn command_in_a_hint_quotes_the_names_from_the_cluster() {
    let commands = r#"as_command kubectl -n shop logs 'x$(id)' "it's" '' 'a`b'"#;
    let output = Host::new().shell(&Step::new("claim"), commands);
    assert_eq!(
        output.text,
        r"`kubectl -n shop logs 'x$(id)' 'it'\''s' '' 'a?b'`"
    );
}
