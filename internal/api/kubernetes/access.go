package kubernetes

import (
	"context"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/shardwell/shardwell/internal/auth"
	"github.com/shardwell/shardwell/internal/config"
	"github.com/shardwell/shardwell/objstore/origin"
)

// maxCAFiles bounds the saved CA files to 16 MiB. A request writes its file and reads it at once.
const maxCAFiles = 256

// An Access describes a directory and how a tenant reads it. The client must have checked it
// against the administrator's policy.
type Access struct {
	URI         string
	Options     map[string]string // must pass auth.CheckRemoteOptions
	Credentials auth.Credentials  // zero for the node's identity
	Tenant      auth.Tenant
	CA          string // PEM certificates; replaces the option caFile
}

// A Directory is an authenticated [Access].
type Directory struct {
	Principal *auth.Principal
	Options   config.Config
	Prefix    string // in Principal.Bucket; empty or ends in a slash
}

// Open authenticates a with the same checks as a mount. node is the node's configuration. The
// caller must close the directory's Principal.
func (a Access) Open(ctx context.Context, node config.Config, authorizer *auth.Authorizer) (d Directory, err error) {
	if err := auth.CheckRemoteOptions(node, a.Options); err != nil {
		return d, err
	}
	uri, err := config.ParseURI(a.URI)
	if err != nil {
		return d, err
	}
	options := make(map[string]string)
	maps.Copy(options, a.Options)
	if a.CA != "" {
		if options["caFile"], err = saveCA(node.ControlSocket+".ca", a.CA); err != nil {
			return d, fmt.Errorf("save CA file: %w", err)
		}
	}
	if d.Options, err = auth.Options(node, options); err != nil {
		return d, err
	}
	if d.Options, err = auth.Confine(d.Options, uri, a.Tenant.Dir); err != nil {
		return d, err
	}
	bucket, prefix, err := auth.Locate(d.Options, uri)
	if err != nil {
		return d, err
	}
	if prefix != "" {
		d.Prefix = strings.TrimSuffix(prefix, "/") + "/"
	}
	d.Principal, err = authorizer.Authenticate(ctx, d.Options, a.Credentials, bucket)
	return d, err
}

// certificatesIn returns the valid certificates of a PEM bundle, encoded anew. It drops all other
// content, so that a sender cannot have the node store a file of another format.
func certificatesIn(bundle string) ([]byte, error) {
	var certificates []byte
	rest := []byte(bundle)
	for {
		var block *pem.Block
		block, rest = pem.Decode(rest)
		if block == nil {
			break
		}
		if block.Type != "CERTIFICATE" || len(block.Headers) > 0 {
			continue
		}
		certificate, err := x509.ParseCertificate(block.Bytes)
		if err != nil {
			continue // as in x509.CertPool.AppendCertsFromPEM, which reads the CA of a mount
		}
		encoded := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: certificate.Raw})
		certificates = append(certificates, encoded...)
	}
	if len(certificates) == 0 {
		return nil, &config.Error{What: "the CA contains no certificate", Do: "use PEM certificates"}
	}
	return certificates, nil
}

// saveCA writes the certificates of bundle to a file in dir, and removes the oldest files beyond
// maxCAFiles. The file is named after the original bundle, which selects the same cache scope as a
// mount with that bundle.
func saveCA(dir, bundle string) (path string, err error) {
	certificates, err := certificatesIn(bundle)
	if err != nil {
		return "", err
	}
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return "", err
	}
	var files []fs.FileInfo
	entries, _ := os.ReadDir(dir) // the cleanup is best effort
	for _, e := range entries {
		if info, err := e.Info(); err == nil {
			files = append(files, info)
		}
	}
	slices.SortFunc(files, func(a, b fs.FileInfo) int { return b.ModTime().Compare(a.ModTime()) })
	for _, info := range files[min(len(files), maxCAFiles-1):] {
		_ = os.Remove(filepath.Join(dir, info.Name()))
	}
	f, err := os.CreateTemp(dir, "")
	if err != nil {
		return "", err
	}
	_, err = f.Write(certificates)
	if err := errors.Join(err, f.Close()); err != nil {
		return "", err
	}
	path = filepath.Join(dir, origin.CAFileName(bundle))
	return path, os.Rename(f.Name(), path)
}
