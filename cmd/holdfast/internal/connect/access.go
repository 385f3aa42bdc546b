package connect

import (
	"bytes"
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"slices"
	"strings"

	"golang.org/x/text/encoding/unicode"

	"github.com/holdfast-go/holdfast/cmd/holdfast/internal/display"
	"github.com/holdfast-go/holdfast/cmd/holdfast/internal/input"
)

// Where a password can come from, as messages name it.
const (
	fromURL    display.Advice = "the URL"
	fromFile   display.Advice = "--password-file"
	fromValkey display.Advice = "$VALKEYCLI_AUTH"
)

// passwordVariables are those of redis-cli and valkey-cli. The first one that is set counts.
var passwordVariables = []string{"REDISCLI_AUTH", "VALKEYCLI_AUTH"}

const byteOrderMark = "\ufeff"

// AccessFlags are the flags that describe an [Access].
type AccessFlags struct {
	PasswordFile              string
	TLS, Insecure             bool
	SNI                       string
	CAFile, CertFile, KeyFile string
}

// Access is what flags and variables add to each URL.
type Access struct {
	password  string
	source    display.Advice // of the password
	known     []string       // the passwords of all variables and the file
	overrides bool           // the password replaces one in the URL
	tls       *tls.Config    // nil: the URL decides whether to use TLS
}

// login is the user and the password for one target.
type login struct {
	User, Password string
	source         display.Advice // of the password; "": there is none
	lone           bool           // the URL has one word before its @, which may be a user or a password
	alternative    *login         // the other reading of that word, if it is in doubt
}

// complete decides which password a URL uses. A lone word before the @ is the password, as for redis-cli,
// unless there is a different password elsewhere: then it is the user.
func (a Access) complete(l login) login {
	if !l.lone || a.password == "" {
		return a.addPassword(l)
	}
	asUser, asPassword := a.addPassword(l), login{Password: l.User, source: fromURL}
	switch {
	case slices.Contains(a.known, l.User): // as a user, it would be written to the server's ACL LOG
		asPassword = a.addPassword(asPassword)
		asPassword.alternative = &asUser
		return asPassword
	case a.source == fromValkey: // older releases ignore that variable
		asUser.alternative = &asPassword
	}
	return asUser
}

// addPassword gives a login the password that takes precedence.
func (a Access) addPassword(l login) login {
	switch {
	case a.password != "" && (l.Password == "" || a.overrides):
		l.Password, l.source = a.password, a.source
	case l.lone:
		l.User, l.Password, l.source = "", l.User, fromURL
	case l.Password != "":
		l.source = fromURL
	}
	return l
}

// tlsConfig returns the TLS configuration of a target, or nil if it uses none.
func (a Access) tlsConfig(secureScheme bool) *tls.Config {
	if a.tls == nil && secureScheme {
		return &tls.Config{MinVersion: tls.VersionTLS12}
	}
	return a.tls.Clone()
}

// LoadAccess reads the password and the certificates.
func (f AccessFlags) LoadAccess(urlFromEnv bool) (a Access, err error) {
	for _, name := range slices.Backward(passwordVariables) {
		if password := trimLine(os.Getenv(name)); password != "" {
			a.password, a.source, a.known = password, display.Advice("$"+name), append(a.known, password)
		}
	}
	if f.PasswordFile != "" {
		a.source, a.overrides = fromFile, urlFromEnv // a flag beats $REDIS_URL
		a.password, err = ReadPassword(f.PasswordFile)
		if err != nil {
			return a, fmt.Errorf("--password-file: %w", err)
		}
		a.known = append(a.known, a.password)
	}
	a.tls, err = f.loadTLS()
	return a, err
}

// ReadPassword returns the only line of a file. Its errors omit the path, which may be a password typed in its place.
func ReadPassword(path string) (string, error) {
	data, err := readSmallFile(path)
	if err != nil {
		return "", err
	}
	if bytes.HasPrefix(data, []byte{0xff, 0xfe}) || bytes.HasPrefix(data, []byte{0xfe, 0xff}) { // as PowerShell writes
		data, err = unicode.UTF16(unicode.LittleEndian, unicode.UseBOM).NewDecoder().Bytes(data)
		if err != nil {
			return "", err
		}
	}
	password := trimLine(string(data))
	switch {
	case password == "":
		return "", errors.New("the file is empty")
	case strings.Contains(password, "\n") && strings.Contains(password, "\x00"):
		return "", errors.New("the file seems to be UTF-16: save it as UTF-8")
	case strings.Contains(password, "\n"):
		return "", errors.New("the file has more than one line")
	}
	return password, nil
}

// trimLine removes what editors put around the only line of a file.
func trimLine(text string) string {
	return strings.TrimRight(strings.TrimPrefix(text, byteOrderMark), "\r\n")
}

// oddity names what is probably not meant as a part of the password, but may be. It returns "" if there is nothing.
func (l login) oddity() display.Advice {
	bare, err := input.Unquote(l.Password)
	switch {
	case strings.Contains(l.Password, "\x00"):
		return "seems to be UTF-16: save it as UTF-8"
	case strings.TrimFunc(l.Password, input.IsBlank) != l.Password:
		return "starts or ends with a space or an invisible character, which was sent as a part of it"
	case err == nil && bare != l.Password:
		return "is in quotes, which were sent as a part of it"
	}
	return ""
}

// readSmallFile is [os.ReadFile] with a size limit, and without the path in its errors.
func readSmallFile(path string) (data []byte, err error) {
	const maxSize = 8 << 20
	f, err := os.Open(path)
	if err == nil {
		defer func() { _ = f.Close() }() // it was only read
		data, err = io.ReadAll(io.LimitReader(f, maxSize+1))
	}
	if pathErr, ok := errors.AsType[*fs.PathError](err); ok {
		return nil, pathErr.Err
	}
	if len(data) > maxSize {
		return nil, errors.New("the file is too large")
	}
	return data, err
}

// loadTLS returns the configuration that the TLS flags describe, or nil if none is given.
func (f AccessFlags) loadTLS() (*tls.Config, error) {
	if !f.TLS && !f.Insecure && f.SNI == "" && f.CAFile == "" && f.CertFile == "" && f.KeyFile == "" {
		return nil, nil
	}
	config := &tls.Config{MinVersion: tls.VersionTLS12, ServerName: f.SNI, InsecureSkipVerify: f.Insecure}
	if f.CAFile != "" {
		pem, err := readSmallFile(f.CAFile)
		if err != nil {
			return nil, fmt.Errorf("--cacert %.80q: %w", f.CAFile, err)
		}
		config.RootCAs = x509.NewCertPool()
		found := config.RootCAs.AppendCertsFromPEM(pem)
		if !found {
			return nil, fmt.Errorf("--cacert %q: the file has no certificate in PEM format", f.CAFile)
		}
	}
	switch {
	case f.CertFile != "":
		pair, err := loadKeyPair(f.CertFile, cmp.Or(f.KeyFile, f.CertFile))
		if err != nil {
			return nil, fmt.Errorf("cannot load the client certificate from --cert and --key: %w", err)
		}
		config.Certificates = []tls.Certificate{pair}
	case f.KeyFile != "":
		return nil, errors.New("--key is the private key of a client certificate, and needs --cert")
	}
	return config, nil
}

// loadKeyPair is [tls.LoadX509KeyPair] without the paths in its errors: people pass the key itself by mistake.
func loadKeyPair(certFile, keyFile string) (tls.Certificate, error) {
	cert, err := readSmallFile(certFile)
	if err != nil {
		return tls.Certificate{}, fmt.Errorf("the certificate's file: %w", err)
	}
	key, err := readSmallFile(keyFile)
	if err != nil {
		return tls.Certificate{}, fmt.Errorf("the key's file: %w", err)
	}
	return tls.X509KeyPair(cert, key)
}
