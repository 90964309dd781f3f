//! The YAML configuration: parsing, source locations, serialization and conversion to settings.
#![no_main]

use libfuzzer_sys::fuzz_target;
use patroni::config::{Config, DynamicConfig, for_editing, yaml};
use serde_json::Value;

fuzz_target!(|text: &str| {
    let read = yaml::load(text, "fuzz");
    let placed = yaml::load_with_places(text, "fuzz");
    assert_eq!(read.as_ref().ok(), placed.as_ref().ok().map(|(value, _)| value), "places change what is read");
    let Ok(value) = read else { return };
    for sorted in [false, true] {
        let written = yaml::dump(&value, sorted);
        assert_eq!(yaml::load(&written, "written").as_ref(), Ok(&value), "{written}");
    }
    let narrow = yaml::dump_narrow(&value);
    assert_eq!(yaml::load(&narrow, "narrow").as_ref(), Ok(&value), "{narrow}");
    if let Value::Object(dynamic) = &value {
        let _ = DynamicConfig::of_dynamic(dynamic);
        let edited = for_editing(dynamic);
        assert_eq!(yaml::load(&edited, "edited").as_ref(), Ok(&value), "{edited}");
    }
    let _ = Config::load(None, [("PATRONI_CONFIGURATION".to_owned(), text.to_owned())], patroni::dcs::STORES);
});
