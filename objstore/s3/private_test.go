package s3

import "testing"

func TestRefusePrivateAddresses(t *testing.T) {
	for host, refused := range map[string]bool{
		"10.0.0.1": true, "172.16.0.1": true, "192.168.1.1": true, "100.64.0.1": true, "240.0.0.1": true,
		"[fd12::1]": true, "[fec0::1%eth0]": true, "[::ffff:100.64.0.1]": true, "[64:ff9b::10.0.0.1]": true,
		"172.32.0.1": false, "100.128.0.1": false, "[2600::1]": false, "[64:ff9b::8.8.8.8]": false,
	} {
		if err := refuseLocal("tcp", host+":443", nil); (err != nil) != refused {
			t.Errorf("%s: error = %v, want refused = %t", host, err, refused)
		}
	}
}
