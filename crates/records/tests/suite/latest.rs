//! Tests that `NAME` and `NAME:latest` resolve to the highest READY version by SemVer, excluding pre-releases.

use records::packages::{self, resolve_for};

use crate::world::{World, reserve};

#[test]
fn latest_is_the_newest_release_that_is_ready() {
    let world = World::default();
    let node = world.server("a");
    // The letter only gives each package its own content.
    for (version, name) in
        [("1.9.0", "w"), ("1.10.0", "x"), ("1.2.0", "v"), ("2.0.0-rc.1", "y"), ("nightly", "z")]
    {
        world.package(&format!("lib:{version}"), &node, name);
    }
    // Another package, whose name starts with `lib`.
    world.package("library:9.0.0", &node, "u");
    // A newer version that is not READY yet.
    world.must(|view| packages::reserve_package(view, &reserve("lib:3.0.0", "t", &node)));
    for text in ["lib", "lib:latest"] {
        assert_eq!(resolve(&world.view(), text).unwrap().unit.to_string(), "lib:1.10.0", "{text}");
    }
    assert_eq!(resolve(&world.view(), "lib:2.0.0-rc.1").unwrap().unit.version, "2.0.0-rc.1");
    assert!(resolve(&world.view(), "lib:3.0.0").is_err(), "version 3.0.0 is not READY");
    assert!(resolve(&world.view(), "other").is_err());
}

fn resolve(view: &records::View, text: &str) -> Result<records::record::PackageRef, records::Rejection> {
    resolve_for(view, text, &Default::default())
}
