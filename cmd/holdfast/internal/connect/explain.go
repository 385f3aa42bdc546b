package connect

import (
	"bufio"
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"net"
	"net/url"
	"os"
	"strings"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/holdfast-go/holdfast/cmd/holdfast/internal/display"
)

// maxProbe bounds the time spent on finding out why a server is unavailable.
const maxProbe = time.Second

// Cause returns why a target has failed with err and what to do about it, or "" if it does not know.
func (t Target) Cause(ctx context.Context, err error, limit time.Duration, s *display.Secrets) display.Advice {
	ctx, cancel := context.WithTimeout(ctx, min(limit, maxProbe))
	defer cancel()
	if t.Kind == SentinelSet {
		return cmp.Or(t.probeSentinels(ctx, s), t.causeInReply(err))
	}
	if cause := t.causeInReply(err); cause != "" {
		return cause
	}
	if strings.Contains(err.Error(), "unknown command") {
		return t.ProbeForSentinel(ctx, s)
	}
	for _, addr := range t.addrs {
		if cause := t.probeTLS(ctx, addr); cause != "" {
			return cause
		}
	}
	return ""
}

// causeInReply explains a server's error reply.
func (t Target) causeInReply(err error) display.Advice {
	t.User, t.Password = t.credentials()
	switch text := err.Error(); {
	case strings.Contains(text, "NOAUTH") && t.Password == "":
		return "the server requires a password: use $REDISCLI_AUTH, --password-file or redis://:password@host"
	case !strings.Contains(text, "WRONGPASS") && !strings.Contains(text, "invalid password"):
	case t.Password == "":
	case t.oddity() != "":
		return "the server rejected the password from " + t.source + ": it " + t.oddity()
	case t.lone && t.User == "":
		return "the word before the @ of the URL was sent as the password, and rejected; if it is the user, write redis://user:password@host"
	case t.lone:
		return "the server rejected the word before the @ of the URL as the user, with the password from " + t.source +
			"; if that word is the password, write redis://:password@host"
	case t.User == "":
		return "the server rejected the password from " + t.source + " for the default user: check the password, or name your user, as in redis://user:@host"
	default:
		return "the server rejected the user, or the password from " + t.source + ": check both, and that the user exists on this server and is enabled"
	}
	switch text := err.Error(); {
	case strings.Contains(text, "NOPERM") && strings.Contains(text, "to access"):
		return "this user has no permission for the key: check --prefix, and that the ACL has both ~PREFIX* and ~{PREFIX*}:*"
	case t.Kind == SingleServer && strings.Contains(text, "MOVED "):
		return "the server is a member of a Cluster: use redis+cluster://host:port"
	}
	return ""
}

// probeTLS finds out whether the target and the server at addr disagree about TLS. It sends no password.
func (t Target) probeTLS(ctx context.Context, addr string) display.Advice {
	if t.network != "tcp" {
		return ""
	}
	name := display.Advice(display.QuoteWord(addr))
	conn, err := (&net.Dialer{}).DialContext(ctx, t.network, addr)
	if err != nil {
		return ""
	}
	err = ping(ctx, conn)
	switch {
	case err == nil && t.tls != nil:
		return name + " does not use TLS: write redis:// in place of rediss://, without TLS flags, or use its TLS port"
	case err == nil || errors.Is(err, os.ErrDeadlineExceeded):
		return ""
	}

	config := cmp.Or(t.currentTLS(), &tls.Config{MinVersion: tls.VersionTLS12})
	wantsCertificate, certificates := false, config.Certificates
	config.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
		wantsCertificate = true
		if len(certificates) == 0 {
			return &tls.Certificate{}, nil
		}
		return &certificates[0], nil
	}
	conn, err = dialTLS(config, t.addrs)(ctx, t.network, addr)
	if err == nil {
		err = ping(ctx, conn) // in TLS 1.3 the server rejects a certificate only after the handshake
	}
	wrongName, isWrongName := errors.AsType[x509.HostnameError](err)
	unverified := errors.As(err, new(*tls.CertificateVerificationError))
	switch {
	case t.tls == nil && (err == nil || unverified || wantsCertificate):
		return name + " requires TLS: write rediss:// in place of redis://"
	case errors.As(err, new(x509.UnknownAuthorityError)):
		return "the TLS certificate of " + name + " is signed by an unknown authority: pass its CA with --cacert"
	case isWrongName:
		return "the TLS certificate of " + name + " " + explainNames(wrongName.Certificate)
	case err == nil || !wantsCertificate || errors.Is(err, os.ErrDeadlineExceeded) || ctx.Err() != nil:
		return ""
	case len(certificates) == 0:
		return name + " requires a TLS client certificate: pass it with --cert and --key"
	}
	return name + " rejected the TLS client certificate of --cert: check that it has not expired, and that the server trusts its CA"
}

// explainNames says what to do about a certificate that is not for the host that was dialed.
func explainNames(c *x509.Certificate) display.Advice {
	var name string
	switch {
	case len(c.DNSNames) > 0:
		name = c.DNSNames[0]
	case len(c.IPAddresses) > 0:
		name = c.IPAddresses[0].String()
	default:
		return "has only a common name, which does not identify a host: reissue it with a subjectAltName, or skip all checks of it with --insecure"
	}
	name = display.PlainText(display.ShellWord(strings.Replace(name, "*", "any", 1)))
	return display.Advice("is for another host: if you trust that host, pass --sni " + name)
}

// ProbeForSentinel finds out whether the first address of a target that is no Sentinel set is that of a Sentinel.
func (t Target) ProbeForSentinel(ctx context.Context, s *display.Secrets) display.Advice {
	sentinel := redis.NewSentinelClient(&redis.Options{
		Network: t.network, Addr: t.addrs[0], CredentialsProvider: t.credentials, Dialer: t.dialer(),
		ContextTimeoutEnabled: true, DialerRetries: 1, MaxRetries: -1,
	})
	defer func() { _ = sentinel.Close() }() // it has only read
	names, err := primaryNames(ctx, sentinel)
	if err != nil {
		return ""
	}
	scheme, master := "redis", "MASTER"
	if t.tls != nil {
		scheme = "rediss"
	}
	if len(names) == 1 {
		master = s.Shown(url.PathEscape(names[0]))
	}
	return display.Advice(fmt.Sprintf("%s is a Sentinel: use %s+sentinel://%[1]s/%[3]s", display.QuoteWord(t.addrs[0]), scheme, master))
}

// ping returns nil if a Redis server replies on conn, even with an error. It closes conn.
func ping(ctx context.Context, conn net.Conn) error {
	defer func() { _ = conn.Close() }() // the result is known by then
	deadline, _ := ctx.Deadline()
	_ = conn.SetDeadline(deadline) // fails only if conn is closed, and then so does the write
	_, err := io.WriteString(conn, "*1\r\n$4\r\nPING\r\n")
	if err != nil {
		return err
	}
	first, err := bufio.NewReader(conn).ReadByte()
	if err == nil && first != '+' && first != '-' {
		return errors.New("the reply is not from Redis")
	}
	return err
}

// probeSentinels asks the Sentinels for the primary, until one replies.
func (t Target) probeSentinels(ctx context.Context, s *display.Secrets) display.Advice {
	for _, addr := range t.addrs {
		if cause := t.probeTLS(ctx, addr); cause != "" {
			return cause
		}
		sentinel := t.openSentinel(addr)
		defer func() { _ = sentinel.Close() }() // it has only read
		name := display.Advice(display.QuoteWord(addr))
		primary, err := sentinel.GetMasterAddrByName(ctx, t.master).Result()
		switch {
		case err == nil && len(primary) == 2:
			return t.probeTLS(ctx, net.JoinHostPort(primary[0], primary[1]))
		case errors.Is(err, redis.Nil):
			return display.Advice(s.Shown(fmt.Sprintf("the Sentinel %s knows no primary named %q%s", name, t.master, knownPrimaries(ctx, sentinel))))
		case redis.HasErrorPrefix(err, "NOAUTH") || redis.HasErrorPrefix(err, "WRONGPASS"):
			return "the Sentinel " + name + " requires its own password: check ?sentinel_password= and ?sentinel_username= in the URL"
		case redis.HasErrorPrefix(err, "unknown command"):
			return name + " is not a Sentinel: use the Sentinel's port, usually " + sentinelPort
		}
	}
	return ""
}

// knownPrimaries returns a clause with the names that a Sentinel monitors, or "" if it does not list any.
func knownPrimaries(ctx context.Context, sentinel *redis.SentinelClient) string {
	names, _ := primaryNames(ctx, sentinel) // they are optional
	if len(names) == 0 {
		return ""
	}
	for n, name := range names {
		names[n] = fmt.Sprintf("%q", name)
	}
	return ", only " + strings.Join(names, ", ")
}

func primaryNames(ctx context.Context, sentinel *redis.SentinelClient) (names []string, err error) {
	cmd := redis.NewMapStringStringSliceCmd(ctx, "sentinel", "masters")
	err = sentinel.Process(ctx, cmd)
	for _, primary := range cmd.Val() {
		names = append(names, primary["name"])
	}
	return names, err
}
