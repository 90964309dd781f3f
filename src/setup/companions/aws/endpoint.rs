//! AWS service endpoints.

use super::variables::Variables;

/// The domain suffix by region prefix. The last row is the default.
const SUFFIXES: [(&str, &str); 7] = [
    ("cn-", "amazonaws.com.cn"),
    ("eusc-", "amazonaws.eu"),
    ("us-iso-", "c2s.ic.gov"),
    ("us-isob-", "sc2s.sgov.gov"),
    ("eu-isoe-", "cloud.adc-e.uk"),
    ("us-isof-", "csp.hci.ic.gov"),
    ("", "amazonaws.com"),
];

/// The URL of a service in a region, unless an environment variable overrides it.
pub fn url(variables: &Variables, service: &str, region: &str) -> String {
    let own = format!("AWS_ENDPOINT_URL_{}", service.to_uppercase());
    let are_ignored = variables.is_true("AWS_IGNORE_CONFIGURED_ENDPOINT_URLS");
    let configured = variables.get(&own).or_else(|| variables.get("AWS_ENDPOINT_URL")).filter(|_| !are_ignored);
    configured.map_or_else(
        || {
            let suffix = SUFFIXES.iter().find(|(start, _)| region.starts_with(start)).map_or("", |(_, suffix)| suffix);
            format!("https://{service}.{region}.{suffix}/")
        },
        str::to_owned,
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn services_are_where_the_variables_say_or_the_region_is() {
        let variables = |pairs: &[(&str, &str)]| {
            pairs.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect::<Variables>()
        };
        let none = variables(&[("AWS_ENDPOINT_URL", "")]);
        assert_eq!(url(&none, "ec2", "eu-central-1"), "https://ec2.eu-central-1.amazonaws.com/");
        assert_eq!(url(&none, "ec2", "cn-north-1"), "https://ec2.cn-north-1.amazonaws.com.cn/");
        assert_eq!(url(&none, "sts", "us-isob-east-1"), "https://sts.us-isob-east-1.sc2s.sgov.gov/");
        let all = variables(&[("AWS_ENDPOINT_URL", "http://a"), ("AWS_ENDPOINT_URL_EC2", "http://b")]);
        assert_eq!((url(&all, "ec2", "x"), url(&all, "sts", "x")), ("http://b".to_owned(), "http://a".to_owned()));
        let ignored = variables(&[("AWS_ENDPOINT_URL", "http://a"), ("AWS_IGNORE_CONFIGURED_ENDPOINT_URLS", "true")]);
        assert_eq!(url(&ignored, "ec2", "eu-west-1"), "https://ec2.eu-west-1.amazonaws.com/");
    }
}
