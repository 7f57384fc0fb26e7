{{/*
Refuses the values of a pool with which the daemon would exit, because a rollout would then stall the mounts.
values.schema.json has checked the form of each value, but cannot compare sizes, durations or two values.
TestHelmAgreesWithDaemon compares these rules with the daemon's.
*/}}
{{- define "shardwell.checkNode" -}}
{{- $config := .Values.config }}
{{- $pool := ternary "" (printf " of the pool %s" .pool) (empty .pool) }}
{{- $mebibyte := 1048576 }}

{{- $console := get $config "consoleBind" | default "off" }}
{{- if not (or (regexMatch `^(off$|127\.|\[::1\])` $console) .Values.console.passwordSecret) }}
{{- fail (printf "config.consoleBind: a console on %s needs a password: set console.passwordSecret" $console) }}
{{- end }}

{{- $ports := values .Values.ports | toStrings }}
{{- range list $console (get $config "pprofBind") }}
{{- with regexFind `[0-9]+$` . }}
{{- if gt (atoi .) 65535 }}{{ fail (printf "config: %s is not a port: use one up to 65535" .) }}{{ end }}
{{- $ports = append $ports . }}
{{- end }}
{{- end }}
{{- if ne (len $ports) (len (uniq $ports)) }}
{{- fail (printf "ports, config.consoleBind and config.pprofBind repeat a port in %v: use different ones" (sortAlpha $ports)) }}
{{- end }}

{{- if and (get $config "anonymous") (or .Values.origin.credentialsSecret (get $config "profile") (get $config "requesterPays")) }}
{{- fail "config.anonymous excludes origin.credentialsSecret, config.profile and config.requesterPays: remove one" }}
{{- end }}
{{- $clouds := print (get $config "gcsEndpoint") (get $config "azureEndpoint") }}
{{- if and .Values.origin.caConfigMap (hasPrefix "http://" .Values.origin.endpoint) (not (contains "https://" $clouds)) }}
{{- fail "origin.caConfigMap requires an endpoint with TLS: remove it, or use https:// in origin.endpoint" }}
{{- end }}

{{- $authTTL := include "shardwell.milliseconds" (dig "authTtl" "1m" $config) | int64 }}
{{- if or (lt $authTTL 1000) (gt $authTTL 3600000) }}
{{- fail "config.authTtl is out of range: use 1s to 1h" }}
{{- end }}
{{- $outageTTL := include "shardwell.milliseconds" (dig "outageAuthTtl" 0 $config) | int64 }}
{{- if and $outageTTL (le $outageTTL $authTTL) }}
{{- fail "config.outageAuthTtl is not longer than config.authTtl: use a longer time, or 0s to turn it off" }}
{{- end }}
{{- if not (include "shardwell.milliseconds" (dig "originTimeout" "1m" $config) | int64) }}
{{- fail "config.originTimeout is zero: use at least 1s" }}
{{- end }}

{{- $memory := include "shardwell.bytes" (dig "memory" 0 $config) | int64 }}
{{- if and $memory (lt $memory (mul 64 $mebibyte)) }}
{{- fail (printf "config.memory%s is too small: use at least 64Mi" $pool) }}
{{- end }}
{{- $limits := get (.Values.resources | default dict) "limits" | default dict }}
{{- $limit := include "shardwell.bytes" (get $limits "memory" | default 0) | int64 }}
{{- if and $limit (gt $memory $limit) }}
{{- fail (printf "config.memory%s exceeds resources.limits.memory: raise that limit, or remove config.memory" $pool) }}
{{- end }}
{{- $chunk := include "shardwell.bytes" (dig "chunkSize" "8Mi" $config) | int64 }}
{{- if or (not $chunk) (mod $chunk (div $mebibyte 4)) (gt $chunk (mul 64 $mebibyte)) }}
{{- fail "config.chunkSize is not valid: use a multiple of 256Ki, up to 64Mi" }}
{{- end }}
{{- range $i, $dir := .Values.cache }}
{{- if lt (include "shardwell.bytes" (dig "size" $chunk $dir) | int64) $chunk }}
{{- fail (printf "cache%s: the size of %s is less than one chunk: use a value like 100Gi, or omit it" $pool $dir.path) }}
{{- end }}
{{- range $j, $other := $.Values.cache }}
{{- if and (ne $i $j) (hasPrefix (print (clean $dir.path) "/") (print (clean $other.path) "/")) }}
{{- fail (printf "cache%s: %s and %s overlap: use separate directories" $pool $dir.path $other.path) }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}

{{/* Converts a size, such as 1.5Gi or 1000. */}}
{{- define "shardwell.bytes" -}}
{{- $units := dict "" 1 "k" 1e3 "M" 1e6 "G" 1e9 "T" 1e12 "P" 1e15 "Ki" 0x1p10 "Mi" 0x1p20 "Gi" 0x1p30 "Ti" 0x1p40 "Pi" 0x1p50 }}
{{- $unit := regexFind `[A-Za-z]*$` (toString .) }}
{{- mulf (trimSuffix $unit (toString .)) (get $units $unit) | int64 }}
{{- end }}

{{/* Converts a duration, such as 1h30m or 0. */}}
{{- define "shardwell.milliseconds" -}}
{{- $units := dict "ms" 1 "s" 1000 "m" 60000 "h" 3600000 "d" 86400000 }}
{{- $sum := 0 }}
{{- range regexFindAll `[0-9.]+[a-z]+` (toString .) -1 }}
{{- $unit := regexFind `[a-z]+` . }}
{{- $sum = addf $sum (mulf (trimSuffix $unit .) (get $units $unit)) }}
{{- end }}
{{- int64 $sum }}
{{- end }}
