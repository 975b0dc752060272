output "instances" {
  value = [for name, server in terraform_data.member : { member = name, provider_id = "cloud:///${server.id}" }]
}

output "provider_id_list" {
  value = [for server in terraform_data.member : "cloud:///${server.id}"]
}

output "replicas" {
  value = length(terraform_data.member)
}
