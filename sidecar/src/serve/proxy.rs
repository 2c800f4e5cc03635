//! The PROXY protocol: a header in which a load balancer names the client of a connection.

use std::{
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    str::FromStr,
};

use tokio::io::{AsyncRead, AsyncReadExt};

/// The shortest prefix that distinguishes version 1 from the HTTP/2 preface.
pub(super) const V1: &[u8; 3] = b"PRO";
/// The rest of the keyword after [`V1`].
const V1_REST: &[u8] = b"XY ";
/// Maximum length of a version 1 line, including CRLF.
const V1_MAX: usize = 107;
/// The signature of version 2.
const V2: &[u8; 12] = b"\r\n\r\n\0\r\nQUIT\n";
/// The first byte of [`V2`], with which neither TLS nor HTTP/2 begins.
pub(super) const V2_FIRST: u8 = b'\r';
/// Maximum size of addresses and extensions in version 2. Load balancers send a few hundred bytes.
const V2_MAX: usize = 4 * 1024;
const V2_LOCAL: u8 = 0x20;
const V2_PROXY: u8 = 0x21;
const TCP4: u8 = 0x11;
const TCP6: u8 = 0x21;

/// Reads a version 1 line after [`V1`]. Returns `None` if the client is unknown.
pub(super) async fn read_v1(
    socket: &mut (impl AsyncRead + Unpin),
) -> io::Result<Option<SocketAddr>> {
    let mut line = Vec::with_capacity(V1_MAX);
    // Read byte by byte, because the data after the line belongs to the client.
    while !line.ends_with(b"\r\n") {
        if line.len() + V1.len() >= V1_MAX {
            return Err(invalid("the PROXY line is too long"));
        }
        line.push(socket.read_u8().await?);
    }
    let line = line.strip_prefix(V1_REST).and_then(|line| std::str::from_utf8(line).ok());
    let mut fields =
        line.map(|line| line.trim_end().split(' ')).ok_or_else(|| invalid("no PROXY line"))?;
    match fields.next() {
        Some("UNKNOWN") => Ok(None),
        Some("TCP4") => address::<Ipv4Addr>(fields).map(Some),
        Some("TCP6") => address::<Ipv6Addr>(fields).map(Some),
        _other => Err(invalid("the PROXY line names no protocol")),
    }
}

/// Parses the source from: source, destination, source port, destination port.
fn address<'a, A: FromStr + Into<IpAddr>>(
    mut fields: impl Iterator<Item = &'a str>,
) -> io::Result<SocketAddr> {
    let source = fields.next().and_then(|field| field.parse::<A>().ok());
    let port = fields.nth(1).and_then(|field| field.parse().ok());
    let (Some(source), Some(port)) = (source, port) else {
        return Err(invalid("the PROXY line has no address"));
    };
    Ok(SocketAddr::new(source.into(), port))
}

/// Reads a version 2 header. Returns `None` for the balancer's own connections and for non-TCP
/// ones.
pub(super) async fn read_v2(
    socket: &mut (impl AsyncRead + Unpin),
) -> io::Result<Option<SocketAddr>> {
    let mut seen = [0; V2.len()];
    socket.read_exact(&mut seen).await?;
    if seen != *V2 {
        return Err(invalid("no PROXY header"));
    }
    let (command, family) = (socket.read_u8().await?, socket.read_u8().await?);
    let length = usize::from(socket.read_u16().await?);
    if length > V2_MAX {
        return Err(invalid("the PROXY header is too long"));
    }
    let mut rest = vec![0; length];
    socket.read_exact(&mut rest).await?;
    match (command, family) {
        (V2_LOCAL, _) => Ok(None),
        (V2_PROXY, TCP4) => source::<4>(&rest).map(Some),
        (V2_PROXY, TCP6) => source::<16>(&rest).map(Some),
        (V2_PROXY, _) => Ok(None),
        _other => Err(invalid("the PROXY header has an unknown command")),
    }
}

/// Extracts the source from: source, destination, source port, destination port.
fn source<const LENGTH: usize>(rest: &[u8]) -> io::Result<SocketAddr>
where
    IpAddr: From<[u8; LENGTH]>,
{
    let source = rest.first_chunk::<LENGTH>();
    let port = rest.get(2 * LENGTH..).and_then(|ports| ports.first_chunk::<2>());
    let (Some(source), Some(port)) = (source, port) else {
        return Err(invalid("the PROXY header has no address"));
    };
    Ok(SocketAddr::new(IpAddr::from(*source), u16::from_be_bytes(*port)))
}

fn invalid(what: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what)
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn v1(line: &[u8]) -> Result<Option<String>, io::ErrorKind> {
        let mut left = line;
        let read = read_v1(&mut left).await.map_err(|error| error.kind())?;
        assert_eq!(left, b"PRI", "the client's data is left unread");
        Ok(read.map(|address| address.to_string()))
    }

    async fn v2(command: u8, family: u8, rest: &[u8]) -> Result<Option<String>, io::ErrorKind> {
        let length = u16::try_from(rest.len()).expect("short").to_be_bytes();
        let header = [V2, &[command, family][..], &length, rest, b"PRI"].concat();
        let mut left = &header[..];
        let read = read_v2(&mut left).await.map_err(|error| error.kind())?;
        assert_eq!(left, b"PRI", "what follows is the client's");
        Ok(read.map(|address| address.to_string()))
    }

    #[tokio::test]
    async fn a_line_names_the_client() {
        assert_eq!(
            v1(b"XY TCP4 192.0.2.7 10.0.0.1 4711 8081\r\nPRI").await,
            Ok(Some("192.0.2.7:4711".into()))
        );
        assert_eq!(
            v1(b"XY TCP6 2001:db8::7 ::1 4711 8081\r\nPRI").await,
            Ok(Some("[2001:db8::7]:4711".into()))
        );
        assert_eq!(v1(b"XY UNKNOWN\r\nPRI").await, Ok(None));
        assert_eq!(v1(b"XY UNKNOWN ff::1 ff::2 1 2\r\nPRI").await, Ok(None));
        let invalid = Err(io::ErrorKind::InvalidData);
        for line in [
            &b"XY TCP4 2001:db8::7 ::1 1 2\r\n"[..],
            b"XY TCP4 1.1.1.1\r\n",
            b"XY \r\n",
            b"PATCH\r\n",
            &[b'x'; 200],
        ] {
            assert_eq!(v1(line).await, invalid, "{line:?}");
        }
        assert_eq!(v1(b"XY TCP4").await, Err(io::ErrorKind::UnexpectedEof));
    }

    #[tokio::test]
    async fn a_header_names_the_client() {
        let ports = [4711_u16.to_be_bytes(), 8081_u16.to_be_bytes()].concat();
        let four = [&[192, 0, 2, 7, 10, 0, 0, 1][..], &ports, b"notes of the balancer"].concat();
        assert_eq!(v2(V2_PROXY, TCP4, &four).await, Ok(Some("192.0.2.7:4711".into())));
        let six = [&[1; 16][..], &[2; 16], &ports].concat();
        let seven = Ok(Some("[101:101:101:101:101:101:101:101]:4711".into()));
        assert_eq!(v2(V2_PROXY, TCP6, &six).await, seven);
        assert_eq!(v2(V2_LOCAL, 0, b"").await, Ok(None), "a health check of the balancer");
        assert_eq!(v2(V2_PROXY, 0x31, &[0; 216]).await, Ok(None), "a socket of its machine");
        let invalid = Err(io::ErrorKind::InvalidData);
        assert_eq!(v2(V2_PROXY, TCP4, &[1; 9]).await, invalid);
        assert_eq!(v2(0x11, TCP4, &four).await, invalid);
        assert_eq!(v2(V2_PROXY, TCP4, &[0; V2_MAX + 1]).await, invalid);
    }
}
