package azure

import (
	"cmp"
	"context"
	"encoding/base64"
	"encoding/json"
	"errors"
	"log/slog"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/Azure/azure-sdk-for-go/sdk/azcore"
	"github.com/Azure/azure-sdk-for-go/sdk/azcore/policy"
	"github.com/Azure/azure-sdk-for-go/sdk/azidentity"
	"github.com/Azure/azure-sdk-for-go/sdk/storage/azblob/container"

	"github.com/shardwell/shardwell/objstore/cloud"
	"github.com/shardwell/shardwell/objstore/internal/credcache"
)

// tokenRequest selects tokens for the storage accounts of every Azure cloud.
var tokenRequest = policy.TokenRequestOptions{Scopes: []string{"https://storage.azure.com/.default"}}

// managedTimeout bounds managedToken. A machine outside Azure may wait that long to learn that it has no credentials.
const managedTimeout = 8 * time.Second

// sasParams lists the parameters of account, service and user delegation signatures, without those that
// override the headers of a response. See https://learn.microsoft.com/rest/api/storageservices/create-service-sas.
var sasParams = strings.Fields("sv ss srt sr sp st se si sip spr sdd ses sig " +
	"skoid sktid skt ske sks skv skdutid saoid suoid sduoid scid")

// A key is the decoded form of a [cloud.Key]. It has exactly one kind of credentials.
type key struct {
	AccountKey  string `json:"account_key,omitempty"`
	Account     string `json:"account,omitempty"` // of AccountKey; by default that in the endpoint
	SAS         string `json:"sas,omitempty"`
	AccessToken string `json:"access_token,omitempty"`

	// These fields identify a service principal. A key cannot name the login server (the authority host); each process
	// uses its own setting.
	TenantID     string `json:"tenant_id,omitempty"`
	ClientID     string `json:"client_id,omitempty"`
	ClientSecret string `json:"client_secret,omitempty"`
}

func (k key) encode() cloud.Key {
	text, _ := json.Marshal(k) // cannot fail
	return cloud.Key(text)
}

var (
	accountName = regexp.MustCompile(`^[a-z0-9]{3,24}$`)
	// tenantID matches a GUID or a domain. It becomes part of the path of the token service.
	tenantID = regexp.MustCompile(`^[A-Za-z0-9]+([.-]+[A-Za-z0-9]+)+$`)
	// dnsSuffix matches the EndpointSuffix of a connection string.
	dnsSuffix = regexp.MustCompile(`^[a-z0-9.-]+$`)
)

func parseKey(text cloud.Key) (k key, err error) {
	decoder := json.NewDecoder(strings.NewReader(string(text)))
	decoder.DisallowUnknownFields()
	if len(text) > cloud.MaxKeyBytes || decoder.Decode(&k) != nil { // the error could quote a secret
		return k, cloud.BadCredentials("not an Azure key of at most %d bytes", cloud.MaxKeyBytes)
	}
	secrets := []string{k.AccountKey, k.SAS, k.AccessToken, k.ClientSecret}
	_, base64Err := base64.StdEncoding.DecodeString(k.AccountKey)
	switch {
	case len(slices.DeleteFunc(secrets, func(s string) bool { return s == "" })) != 1:
		err = cloud.BadCredentials("Azure needs exactly one of an account key, a SAS token and a client secret")
	case base64Err != nil:
		err = cloud.BadCredentials("the Azure account key is not in base64")
	case k.Account != "" && !accountName.MatchString(k.Account):
		err = errAccountName
	case k.ClientSecret != "" && (k.ClientID == "" || !tenantID.MatchString(k.TenantID)):
		err = cloud.BadCredentials("AZURE_CLIENT_SECRET needs AZURE_CLIENT_ID and a valid AZURE_TENANT_ID")
	case k.SAS != "":
		_, err = cloud.ParseSignature(k.SAS, sasParams)
	}
	return k, err
}

var errAccountName = cloud.BadCredentials("an Azure storage account has 3 to 24 lower-case letters and digits")

// Settings holds the endpoint and the key found in the Azure CLI's environment variables. Either may be empty.
type Settings struct {
	Endpoint string
	Key      cloud.Key
}

// ReadSettings reads the Azure variables through get, which looks them up in the environment or in a Kubernetes Secret.
// The key comes from the first of these that is set: a connection string, an account key, a SAS token, a client secret.
// The error matches [objstore.ErrCredentials] and never quotes a variable's value.
func ReadSettings(get func(name string) string) (Settings, error) {
	fields := make(map[string]string)
	for field := range strings.SplitSeq(get("AZURE_STORAGE_CONNECTION_STRING"), ";") {
		name, value, _ := strings.Cut(strings.TrimSpace(field), "=")
		fields[name] = value
	}
	account := cmp.Or(fields["AccountName"], get("AZURE_STORAGE_ACCOUNT"), get("AZURE_STORAGE_ACCOUNT_NAME"))
	suffix := cmp.Or(fields["EndpointSuffix"], "core.windows.net")
	s := Settings{Endpoint: cmp.Or(fields["BlobEndpoint"], get("AZURE_STORAGE_SERVICE_ENDPOINT"))}
	switch {
	case get("AZURE_STORAGE_CONNECTION_STRING") != "" && fields["AccountName"]+fields["BlobEndpoint"] == "",
		!dnsSuffix.MatchString(suffix):
		return Settings{}, cloud.BadCredentials(
			"AZURE_STORAGE_CONNECTION_STRING needs AccountName and a valid EndpointSuffix, or BlobEndpoint")
	case account != "" && !accountName.MatchString(account):
		return Settings{}, errAccountName
	case account != "" && s.Endpoint == "":
		s.Endpoint = cmp.Or(fields["DefaultEndpointsProtocol"], "https") + "://" + account + ".blob." + suffix
	}
	for _, k := range []key{
		{AccountKey: fields["AccountKey"], Account: account},
		{SAS: strings.TrimPrefix(fields["SharedAccessSignature"], "?")},
		{AccountKey: cmp.Or(get("AZURE_STORAGE_KEY"), get("AZURE_STORAGE_ACCOUNT_KEY")), Account: account},
		{SAS: strings.TrimPrefix(get("AZURE_STORAGE_SAS_TOKEN"), "?")},
		{ClientSecret: get("AZURE_CLIENT_SECRET"), ClientID: get("AZURE_CLIENT_ID"), TenantID: get("AZURE_TENANT_ID")},
	} {
		if k.AccountKey+k.SAS+k.ClientSecret != "" {
			s.Key = k.encode()
			_, err := parseKey(s.Key)
			return s, err
		}
	}
	return s, nil
}

// identityVariables select credentials in [azidentity.NewDefaultAzureCredential].
var identityVariables = []string{
	"AZURE_CLIENT_ID", "AZURE_TENANT_ID", "AZURE_CLIENT_SECRET", "AZURE_CLIENT_CERTIFICATE_PATH",
	"AZURE_FEDERATED_TOKEN_FILE", "AZURE_USERNAME", "AZURE_AUTHORITY_HOST", "AZURE_TOKEN_CREDENTIALS",
}

// cliSource is the [cloud.Identity.Source] after `az login`.
const cliSource = "the Azure CLI"

// Provider implements [cloud.Provider].
type Provider struct{}

// Name implements [cloud.Provider].
func (Provider) Name() string { return "Azure" }

// Identify implements [cloud.Provider].
func (Provider) Identify() (cloud.Identity, error) {
	s, err := ReadSettings(os.Getenv)
	if err != nil {
		return cloud.Identity{}, err
	}
	const variables = "the AZURE_ variables"
	k, _ := parseKey(s.Key) // zero without a key
	if s.Key != "" && (k.ClientSecret == "" || os.Getenv("AZURE_AUTHORITY_HOST") == "") {
		return cloud.Identity{Source: variables, Digest: cloud.Digest(string(s.Key)), Key: s.Key}, nil
	}
	var values []string
	for _, name := range identityVariables {
		values = append(values, os.Getenv(name))
	}
	if strings.Join(values, "") != "" {
		return cloud.Identity{Source: variables, Digest: cloud.Digest(values...)}, nil
	}
	home, _ := os.UserHomeDir()
	dir := cmp.Or(os.Getenv("AZURE_CONFIG_DIR"), filepath.Join(home, ".azure"))
	profile, _ := os.ReadFile(filepath.Join(dir, "azureProfile.json")) // it names a user after `az login`
	if strings.Contains(string(profile), `"user"`) {
		return cloud.Identity{Source: cliSource, Digest: cloud.Digest(string(profile))}, nil
	}
	return cloud.Identity{Source: "the managed identity"}, nil
}

// CheckKey implements [cloud.Provider].
func (Provider) CheckKey(text cloud.Key) error {
	_, err := parseKey(text)
	return err
}

// Connect implements [cloud.Provider].
func (p Provider) Connect(cfg cloud.Config, t *cloud.Transport, log *slog.Logger) (cloud.Client, error) {
	endpoint, err := cfg.URL()
	if err != nil {
		return nil, err
	}
	c := &client{endpoint: endpoint.String(), transport: t, log: cmp.Or(log, slog.New(slog.DiscardHandler))}
	c.tagWarnings.Interval = time.Minute
	if cfg.Key == "" && cfg.Anonymous {
		return c, nil
	}
	if cfg.Key == "" {
		id, err := p.Identify()
		if err != nil {
			return nil, err
		}
		cfg.Key = id.Key
	}
	var k key
	if cfg.Key != "" {
		k, err = parseKey(cfg.Key)
	}
	switch {
	case err != nil:
	case k.AccountKey != "":
		host, _, _ := strings.Cut(endpoint.Host, ".")
		account := cmp.Or(k.Account, strings.TrimPrefix(endpoint.Path, "/"), host)
		c.sharedKey, err = container.NewSharedKeyCredential(account, k.AccountKey)
	case k.SAS != "":
		signature, _ := cloud.ParseSignature(k.SAS, sasParams) // checked with the key
		c.sas = signature.Encode()
	case k.AccessToken != "":
		c.tokens = credcache.Fixed(k.AccessToken)
	default:
		c.tokens = newTokens(k, t.TokenClient(), log)
	}
	if err != nil {
		return nil, err
	}
	return c, nil
}

// credential returns the service principal in k or, if k is zero, the default chain of this process.
func (k key) credential(client *http.Client) (azcore.TokenCredential, error) {
	options := azcore.ClientOptions{Transport: client, Retry: noRetries}
	if k.ClientSecret != "" {
		return azidentity.NewClientSecretCredential(k.TenantID, k.ClientID, k.ClientSecret,
			&azidentity.ClientSecretCredentialOptions{ClientOptions: options})
	}
	return azidentity.NewDefaultAzureCredential(&azidentity.DefaultAzureCredentialOptions{ClientOptions: options})
}

// newTokens returns a cache of the Microsoft Entra tokens for k. It requests each token with a new credential object,
// because a reused object would return its cached token even after a rejection.
func newTokens(k key, client *http.Client, log *slog.Logger) *cloud.Tokens {
	// isManaged is set once there has been a token without `az login`. A source that then falls silent is only down.
	isManaged := false
	retrieve := func(ctx context.Context) (issued credcache.Issued[string], err error) {
		credential, err := k.credential(client)
		if err != nil {
			return issued, cloud.BadCredentials("%s", err.Error())
		}
		token, err := credential.GetToken(ctx, tokenRequest)
		failure, failed := errors.AsType[*azidentity.AuthenticationFailedError](err)
		if err != nil && !failed && k.ClientSecret == "" && allowsManagedIdentity() {
			token, err = managedToken(ctx, client)
			failure, failed = errors.AsType[*azidentity.AuthenticationFailedError](err)
			hasResponse := failed && failure.RawResponse != nil
			failed = hasResponse && (isManaged || failure.RawResponse.StatusCode >= http.StatusTooManyRequests)
		}
		switch {
		case err == nil:
			id, _ := Provider{}.Identify() // zero after an error
			isManaged = id.Source != cliSource
			return credcache.Issued[string]{Keys: token.Token, Source: "Microsoft Entra", Expires: token.ExpiresOn}, nil
		case failed:
			return issued, cloud.TokenError(failure.RawResponse, err)
		case ctx.Err() != nil, isManaged:
			return issued, cloud.TokenError(nil, err)
		}
		return issued, cloud.BadCredentials("found no Azure key, workload identity, managed identity or `az login`")
	}
	return credcache.New(retrieve, "", log)
}

// allowsManagedIdentity reports whether the default chain includes the managed identity among other sources.
func allowsManagedIdentity() bool {
	selection := os.Getenv("AZURE_TOKEN_CREDENTIALS")
	return selection == "" || strings.EqualFold(selection, "prod")
}

// managedToken asks the managed identity directly. The default chain skips that identity unless instance metadata
// answers within a second, which a busy machine can miss.
func managedToken(ctx context.Context, client *http.Client) (azcore.AccessToken, error) {
	options := azidentity.ManagedIdentityCredentialOptions{
		Transport: client, Retry: noRetries,
	}
	if id := os.Getenv("AZURE_CLIENT_ID"); id != "" {
		options.ID = azidentity.ClientID(id)
	}
	credential, err := azidentity.NewManagedIdentityCredential(&options)
	if err != nil {
		return azcore.AccessToken{}, err
	}
	ctx, cancel := context.WithTimeout(ctx, managedTimeout)
	defer cancel()
	return credential.GetToken(ctx, tokenRequest)
}

// Delegate implements [cloud.Provider].
func (Provider) Delegate(t *cloud.Transport, log *slog.Logger) func(context.Context) (cloud.Key, error) {
	tokens := newTokens(key{}, t.TokenClient(), log)
	return func(ctx context.Context) (cloud.Key, error) {
		token, err := tokens.Get(ctx)
		if err != nil {
			return "", err
		}
		return key{AccessToken: token}.encode(), nil
	}
}
