package main

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/internal/auth"
	"github.com/shardwell/shardwell/internal/config"
	"github.com/shardwell/shardwell/objstore/s3"
)

// envRole holds the role of a background process that "shardwell mount" has started.
const envRole = "_SHARDWELL_BACKGROUND"

// Roles of a background process.
const (
	roleNode    = "node"    // descriptor 3 is a pipe to the parent
	roleRenewer = "renewer" // standard input has the mount's current credentials
)

// keptVariables holds the prefixes of the environment variables that a background process uses.
var keptVariables = []string{
	"SHARDWELL_", "AWS_", "HF_", "XDG_", "SSL_CERT_", "HTTP_PROXY=", "HTTPS_PROXY=", "NO_PROXY=", "PATH=", "HOME=",
	"USER=", "TMPDIR=", "TZ=", "GODEBUG=", "GOMAXPROCS=", "GOGC=", "GOTRACEBACK=", "GORACE=", "GOCOVERDIR=",
	"GOOGLE_", "GCE_METADATA_", "STORAGE_EMULATOR_HOST=", "AZURE_", "IDENTITY_", "IMDS_", "MSI_",
	"CLOUDSDK_", "HUGGING_FACE_HUB_TOKEN=", "REQUESTS_CA_BUNDLE=", "CURL_CA_BUNDLE=",
}

// pathVariables name files that a process may read long after it has started.
var pathVariables = []string{
	"AWS_CONFIG_FILE", "AWS_SHARED_CREDENTIALS_FILE", "AWS_CA_BUNDLE", "AWS_WEB_IDENTITY_TOKEN_FILE",
	"AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", "HF_HOME", "HF_TOKEN_PATH", "SSL_CERT_FILE", "HOME", "TMPDIR",
	"GOOGLE_APPLICATION_CREDENTIALS", "AZURE_CLIENT_CERTIFICATE_PATH", "AZURE_CONFIG_DIR", "AZURE_FEDERATED_TOKEN_FILE",
	"CLOUDSDK_CONFIG", "CLOUDSDK_AUTH_CREDENTIAL_FILE_OVERRIDE", "CLOUDSDK_CORE_CUSTOM_CA_CERTS_FILE",
	"REQUESTS_CA_BUNDLE", "CURL_CA_BUNDLE",
}

// makePathVariablesAbsolute makes pathVariables independent of the working directory.
func makePathVariablesAbsolute() error {
	for _, name := range pathVariables {
		path, err := config.AbsolutePath(os.Getenv(name))
		if err == nil && path != os.Getenv(name) {
			err = os.Setenv(name, path)
		}
		if err != nil {
			return fmt.Errorf("%s: %w", name, err)
		}
	}
	return nil
}

// backgroundCommand returns a command that repeats this mount in the given role. The process gets
// its own session, and none of the caller's descriptors or unrelated environment variables. It
// starts in the caller's directory, so that it resolves the same settings, and then calls detach.
func (m *mounter) backgroundCommand(role string, log *os.File) (*exec.Cmd, error) {
	executable, err := os.Executable()
	if err != nil {
		return nil, err
	}
	if err := closeInheritedOnExec(); err != nil {
		return nil, err
	}
	identity, err := s3.Identify(auth.S3Config(m.cfg.Config).Credentials)
	if err != nil {
		return nil, err
	}
	env := os.Environ()
	if identity.Kind != s3.IdentityProcess { // a credential helper may need any variable
		env = slices.DeleteFunc(env, func(entry string) bool { return !isKeptVariable(entry) })
	}
	return &exec.Cmd{
		Path:        executable,
		Args:        append([]string{"shardwell"}, m.args...),
		Env:         append(env, envRole+"="+role),
		Stderr:      log,
		SysProcAttr: &syscall.SysProcAttr{Setsid: true},
	}, nil
}

func isKeptVariable(entry string) bool {
	entry = strings.ToUpper(entry) // proxy variables may be in lower case
	return slices.ContainsFunc(keptVariables, func(prefix string) bool { return strings.HasPrefix(entry, prefix) })
}

// closeInheritedOnExec keeps children from inheriting the caller's descriptors. A daemon that held
// them would keep a script's lock taken, or its pipe open.
func closeInheritedOnExec() error {
	entries, err := os.ReadDir("/proc/self/fd")
	if err != nil {
		return err
	}
	for _, entry := range entries {
		fd, err := strconv.Atoi(entry.Name())
		if err == nil && fd > unix.Stderr {
			unix.CloseOnExec(fd)
		}
	}
	return nil
}

// detach releases the caller's working directory, which could otherwise not be unmounted, and
// resets the umask.
func (m *mounter) detach() (err error) {
	unix.Umask(0o022)
	m.cfg.ControlSocket, err = config.AbsolutePath(m.cfg.ControlSocket)
	return errors.Join(err, os.Unsetenv(envRole), os.Chdir("/"))
}
