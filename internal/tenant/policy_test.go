package tenant

import "testing"

func TestTenantCannotChargeTheNodesAccount(t *testing.T) {
	for _, nodePays := range []bool{false, true} {
		for _, own := range []bool{false, true} {
			p := Policy{NodeIdentity: []string{"*=*"}, NodePays: nodePays}
			options := map[string]string{"requesterPays": "1"}
			_, err := p.Check(Request{Namespace: "a", URI: "s3://b/", Options: options, OwnCredentials: own})
			if (err == nil) != (nodePays || own) {
				t.Errorf("node pays %v, own credentials %v: %v", nodePays, own, err)
			}
		}
	}
}

func TestOnlyOwnCredentialsDeclineEncryption(t *testing.T) {
	for _, own := range []bool{false, true} {
		p := Policy{NodeWrites: []string{"*=*"}, Writable: []string{"*"}}
		options := map[string]string{"writable": "true", "sse": "bucket"}
		_, err := p.Check(Request{Namespace: "a", URI: "s3://b/", Options: options, OwnCredentials: own})
		if (err == nil) != own {
			t.Errorf("own credentials %v: %v", own, err)
		}
	}
}
