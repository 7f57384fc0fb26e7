package kube

import (
	"context"
	"path/filepath"
	"strings"
	"time"

	"k8s.io/apimachinery/pkg/util/json"
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/util/jsonpath"
)

// A Client reads from the API server as the administrator. Tests poll with it because starting
// kubectl costs far more CPU time than the request.
type Client struct{ rest *rest.RESTClient }

func newClient(control *Node) (*Client, error) {
	client, err := rest.UnversionedRESTClientFor(dynamic.ConfigFor(&rest.Config{
		Host:            "https://" + control.Host.IP + ":6443",
		BearerToken:     "admin-token",
		TLSClientConfig: rest.TLSClientConfig{CAFile: filepath.Join(control.Dir, "state", "pki", "apiserver.crt")},
		Dial:            control.Host.Dial,
		QPS:             -1,
		Timeout:         time.Minute,
	}))
	return &Client{client}, err
}

// Get returns the response body for a request URI such as /api/v1/nodes.
func (c *Client) Get(uri string) (string, error) {
	body, err := c.rest.Get().RequestURI(uri).DoRaw(context.Background())
	return string(body), err
}

// Field evaluates a kubectl JSONPath template on the object at uri. Missing fields are empty.
func (c *Client) Field(uri, template string) (string, error) {
	path := jsonpath.New(uri).AllowMissingKeys(true)
	if err := path.Parse(template); err != nil {
		return "", err
	}
	body, err := c.Get(uri)
	if err != nil {
		return "", err
	}
	var object map[string]any
	if err := json.Unmarshal([]byte(body), &object); err != nil {
		return "", err
	}
	var out strings.Builder
	err = path.Execute(&out, object)
	return out.String(), err
}
