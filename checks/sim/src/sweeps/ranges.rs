//! Finds the ends of a setting's range by asking its parser, so that no list repeats the ranges.

/// The least and the greatest integer of up to 65 bits that `accepts` takes. The range must contain
/// a number from -1 to 5, among which it may have gaps, or a power of 16.
pub fn numeric_ends(mut accepts: impl FnMut(i128) -> bool) -> Option<[i128; 2]> {
    let powers = (1..=16).map(|exponent| 16_i128.pow(exponent));
    let probes: Vec<i128> = [-(1 << 64)].into_iter().chain(-1..=5).chain(powers).collect();
    let least = probes.iter().position(|probe| accepts(*probe))?;
    let most = probes.iter().rposition(|probe| accepts(*probe))?;
    let neighbors = [(least, least.saturating_sub(1)), (most, (most + 1).min(probes.len() - 1))];
    Some(neighbors.map(|(inside, outside)| bisect(probes[inside], probes[outside], &mut accepts)))
}

/// The last accepted number on the way from `inside` to `outside`.
fn bisect(mut inside: i128, mut outside: i128, accepts: &mut impl FnMut(i128) -> bool) -> i128 {
    while inside.abs_diff(outside) > 1 {
        let middle = inside.midpoint(outside);
        if accepts(middle) {
            inside = middle;
        } else {
            outside = middle;
        }
    }
    inside
}

/// The forms in which a setting with this default may take numbers, each written as `#`.
pub(super) fn templates(default: &str) -> [String; 4] {
    let words = default.split(' ').map(|word| if word.parse::<i64>().is_ok() { "#" } else { word });
    ["#", "#%", "# #", &words.collect::<Vec<_>>().join(" ")].map(str::to_owned)
}

/// The extreme values that `parse` takes: the ends of each template, and each choice that the
/// parser's refusal names.
pub(super) fn ends(
    templates: &[String],
    mut parse: impl FnMut(&str) -> Result<(), String>,
) -> Vec<String> {
    let mut values = Vec::new();
    for template in templates {
        let fill = |number: i128| template.replace('#', &number.to_string());
        let ends = numeric_ends(|number| parse(&fill(number)).is_ok());
        values.extend(ends.into_iter().flatten().map(fill));
    }
    let refusal = parse("? ?").err().unwrap_or_default();
    let choices = words_of(&refusal).filter(|word| word.starts_with(char::is_alphabetic));
    // A parser of names would take every word.
    if parse("anything").is_err() {
        values.extend(choices.filter(|word| parse(word).is_ok()).map(str::to_owned));
    }
    values.sort_unstable();
    values.dedup();
    values
}

pub(super) fn words_of(message: &str) -> impl Iterator<Item = &str> {
    message.split([' ', ',', '.', '\'']).filter(|word| !word.is_empty())
}

#[cfg(test)]
mod tests {
    use flotilla_node::Setting;

    use super::*;

    #[test]
    fn ends_are_found_for_numbers_percentages_and_choices() {
        let of = |name| {
            let setting = Setting::find(name).expect("a known setting");
            ends(&templates(setting.default.unwrap_or_default()), |it| setting.read(it).map(drop))
                .join(" ")
        };
        assert_eq!(of("slowlog-log-slower-than"), "-1 9223372036854775807");
        assert_eq!(of("maxmemory-clients"), "0 0% 100% 18446744073709551615");
        assert_eq!(of("protected-mode"), "no yes");
        assert!(of("maxmemory-policy").contains("volatile-ttl"));
        assert_eq!(numeric_ends(|it| [1, 3, 5].contains(&it)), Some([1, 5]));
    }
}
