//! Reads a database's URL as applications have it, which may be with a password (pure).

use waybill_ops::config::broker::PostgresUrl;

/// Returns the URL and its password. No error quotes the password.
pub(super) fn parse(text: &str) -> Result<(PostgresUrl, Option<String>), String> {
    let (scheme, rest) = text.trim().split_once("://").unwrap_or_default();
    // SQLAlchemy adds its driver, as in postgresql+psycopg.
    let scheme = scheme.split('+').next().unwrap_or_default();
    let (login, rest) = rest.rsplit_once('@').unwrap_or(("", rest));
    // The part before an @ in a parameter would otherwise pass for a user with a password.
    let (user, mut password) = match login.split_once(':') {
        Some((user, password)) if !login.contains('/') || !login.contains('?') => {
            (user, Some(decode(password)))
        }
        Some(_) => return Err("has an @ after its host; write it as %40".to_owned()),
        None => (login, None),
    };
    let (place, query) = rest.split_once('?').unwrap_or((rest, ""));
    let mut parameters = Vec::new();
    for parameter in query.split('&') {
        match parameter.strip_prefix("password=") {
            Some(value) => password = Some(decode(value)),
            None => parameters.push(parameter),
        }
    }
    let rest = format!("{scheme}://{user}@{place}?{}", parameters.join("&"));
    // For these two mistakes, the shared parser advises settings that only a broker has.
    if place.matches('/').count() > 1 {
        return Err("has a path after its database; remove it".to_owned());
    }
    if ["password=", "pwd="].iter().any(|name| rest.to_ascii_lowercase().contains(name)) {
        return Err("has a password in an unknown form; write user:password@host".to_owned());
    }
    let url = PostgresUrl::parse(&rest)?;
    Ok((url, password.filter(|password| !password.is_empty())))
}

/// Resolves escapes such as `%40`. Unlike in a form, the other characters stand for themselves.
fn decode(text: &str) -> String {
    let field = format!("={}", text.replace('+', "%2B").replace('&', "%26"));
    form_urlencoded::parse(field.as_bytes()).map(|(_, value)| value).collect()
}

#[cfg(test)]
mod tests {
    use super::parse;

    #[test]
    fn a_password_is_taken_out_in_each_usual_form() {
        for (text, expected) in [
            ("postgres://app@db:6432/shop", None),
            ("postgres://app:@db:6432/shop", None),
            ("postgresql://app:a%40b+c&d=e@db:6432/shop?sslmode=require\n", Some("a@b+c&d=e")),
            ("postgresql+psycopg://app:a@b:/c@db:6432/shop", Some("a@b:/c")),
            ("postgres://db:6432/shop?user=app&password=a%26b", Some("a&b")),
        ] {
            let (url, password) = parse(text).unwrap();
            assert_eq!(password.as_deref(), expected, "{text}");
            assert_eq!((&*url.user, &*url.database, url.hosts[0].port), ("app", "shop", 6432));
        }
    }

    #[test]
    fn no_error_shows_the_password() {
        for text in [
            "mysql://app:secret@db/shop",
            "host=db password=secret",
            "postgres://app:secret@db/shop?colour=red",
            "postgres://db:5432/shop?password=secret@x",
        ] {
            assert!(!parse(text).unwrap_err().contains("secret"), "{text}");
        }
    }
}
