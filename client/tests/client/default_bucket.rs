//! A client offers all that its default bucket does.

/// The names of the documented public methods in a source.
fn methods(source: &str) -> impl Iterator<Item = &str> {
    let documented = source.split("\n\n").filter(|item| !item.contains("#[doc(hidden)]"));
    documented.filter_map(|item| {
        let signature = item.lines().find(|line| line.starts_with("    pub ") && line.contains(" fn "))?;
        signature.split(" fn ").nth(1)?.split(['(', '<']).next()
    })
}

#[test]
fn the_client_has_every_operation_of_a_bucket() {
    let client = concat!(include_str!("../../src/client.rs"), include_str!("../../src/client/default_bucket.rs"));
    let bucket = concat!(include_str!("../../src/bucket.rs"), include_str!("../../src/kv/pin.rs"));
    let missing: Vec<_> = methods(bucket).filter(|name| !methods(client).any(|it| it == *name)).collect();
    // Only a bucket has a name.
    assert_eq!(missing, ["name"]);
}
