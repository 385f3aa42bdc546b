package main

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
)

// Where a password can come from, as messages name it.
const (
	fromURL    advice = "the URL"
	fromFile   advice = "--password-file"
	fromValkey advice = "$VALKEYCLI_AUTH"
)

// passwordVariables are those of redis-cli and valkey-cli. The first one that is set counts.
var passwordVariables = []string{"REDISCLI_AUTH", "VALKEYCLI_AUTH"}

const byteOrderMark = "\ufeff"

// accessFlags are the flags that describe an [Access].
type accessFlags struct {
	passwordFile              string
	tls, insecure             bool
	sni                       string
	caFile, certFile, keyFile string
}

// access is what flags and variables add to each URL.
type access struct {
	password  string
	source    advice      // of the password
	known     []string    // the passwords of all variables and the file
	overrides bool        // the password replaces one in the URL
	tls       *tls.Config // nil: the URL decides whether to use TLS
}

// login is the user and the password for one target.
type login struct {
	user, password string
	source         advice // of the password; "": there is none
	lone           bool   // the URL has one word before its @, which may be a user or a password
	alternative    *login // the other reading of that word, if it is in doubt
}

// complete decides which password a URL uses. A lone word before the @ is the password, as for redis-cli,
// unless there is a different password elsewhere: then it is the user.
func (a access) complete(l login) login {
	if !l.lone || a.password == "" {
		return a.addPassword(l)
	}
	asUser, asPassword := a.addPassword(l), login{password: l.user, source: fromURL}
	switch {
	case slices.Contains(a.known, l.user): // as a user, it would be written to the server's ACL LOG
		asPassword = a.addPassword(asPassword)
		asPassword.alternative = &asUser
		return asPassword
	case a.source == fromValkey: // older releases ignore that variable
		asUser.alternative = &asPassword
	}
	return asUser
}

// addPassword gives a login the password that takes precedence.
func (a access) addPassword(l login) login {
	switch {
	case a.password != "" && (l.password == "" || a.overrides):
		l.password, l.source = a.password, a.source
	case l.lone:
		l.user, l.password, l.source = "", l.user, fromURL
	case l.password != "":
		l.source = fromURL
	}
	return l
}

// tlsConfig returns the TLS configuration of a target, or nil if it uses none.
func (a access) tlsConfig(secureScheme bool) *tls.Config {
	if a.tls == nil && secureScheme {
		return &tls.Config{MinVersion: tls.VersionTLS12}
	}
	return a.tls.Clone()
}

// loadAccess reads the password and the certificates.
func (f accessFlags) loadAccess(urlFromEnv bool) (a access, err error) {
	for _, name := range slices.Backward(passwordVariables) {
		if password := trimLine(os.Getenv(name)); password != "" {
			a.password, a.source, a.known = password, advice("$"+name), append(a.known, password)
		}
	}
	if f.passwordFile != "" {
		a.source, a.overrides = fromFile, urlFromEnv // a flag beats $REDIS_URL
		a.password, err = readPassword(f.passwordFile)
		if err != nil {
			return a, fmt.Errorf("--password-file: %w", err)
		}
		a.known = append(a.known, a.password)
	}
	a.tls, err = f.loadTLS()
	return a, err
}

// readPassword returns the only line of a file. Its errors omit the path, which may be a password typed in its place.
func readPassword(path string) (string, error) {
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
func (l login) oddity() advice {
	bare, err := unquote(l.password)
	switch {
	case strings.Contains(l.password, "\x00"):
		return "seems to be UTF-16: save it as UTF-8"
	case strings.TrimFunc(l.password, isBlank) != l.password:
		return "starts or ends with a space or an invisible character, which was sent as a part of it"
	case err == nil && bare != l.password:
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
func (f accessFlags) loadTLS() (*tls.Config, error) {
	if !f.tls && !f.insecure && f.sni == "" && f.caFile == "" && f.certFile == "" && f.keyFile == "" {
		return nil, nil
	}
	config := &tls.Config{MinVersion: tls.VersionTLS12, ServerName: f.sni, InsecureSkipVerify: f.insecure}
	if f.caFile != "" {
		pem, err := readSmallFile(f.caFile)
		if err != nil {
			return nil, fmt.Errorf("--cacert %.80q: %w", f.caFile, err)
		}
		config.RootCAs = x509.NewCertPool()
		found := config.RootCAs.AppendCertsFromPEM(pem)
		if !found {
			return nil, fmt.Errorf("--cacert %q: the file has no certificate in PEM format", f.caFile)
		}
	}
	switch {
	case f.certFile != "":
		pair, err := loadKeyPair(f.certFile, cmp.Or(f.keyFile, f.certFile))
		if err != nil {
			return nil, fmt.Errorf("cannot load the client certificate from --cert and --key: %w", err)
		}
		config.Certificates = []tls.Certificate{pair}
	case f.keyFile != "":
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
